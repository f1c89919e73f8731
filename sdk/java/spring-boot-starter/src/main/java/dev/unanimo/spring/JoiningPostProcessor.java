package dev.unanimo.spring;

import dev.unanimo.Unanimo;
import dev.unanimo.UnanimoException;
import dev.unanimo.jdbc.JoiningDataSource;
import java.sql.SQLException;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.core.env.Environment;
import org.springframework.core.task.SimpleAsyncTaskExecutor;
import org.springframework.core.task.TaskDecorator;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.scheduling.TaskScheduler;
import org.springframework.scheduling.concurrent.ThreadPoolTaskExecutor;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.util.ClassUtils;

/** Adapts every data source, transaction manager and executor, also those that the application defines itself. */
final class JoiningPostProcessor implements BeanPostProcessor {
    private static final boolean HAS_JPA = Stream.of("jakarta.persistence.EntityManager",
            "org.springframework.orm.jpa.EntityManagerHolder")
            .allMatch(name -> ClassUtils.isPresent(name, JoiningPostProcessor.class.getClassLoader()));

    private final Environment environment;

    JoiningPostProcessor(Environment environment) {
        this.environment = environment;
    }

    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        switch (bean) {
            // A scheduled task outlives the transaction in which it was scheduled.
            case TaskScheduler _ -> { }
            case ThreadPoolTaskExecutor executor -> executor.setTaskDecorator(propagating(executor));
            case SimpleAsyncTaskExecutor executor -> executor.setTaskDecorator(propagating(executor));
            default -> { }
        }
        return bean;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof ConfigurableTransactionManager manager) {
            manager.addListener(new CommitGuard());
        } else if (bean instanceof Unanimo unanimo) {
            unanimo.addPrecondition(CommitGuard::refuseEnclosingTransaction);
            if (HAS_JPA) {
                unanimo.addAttemptListener(OpenSessionGuard::beforeAttempt);
            }
        }
        return bean instanceof DataSource pool && !joins(pool) ? new JoiningDataSource(pool, participant(name)) : bean;
    }

    private static TaskDecorator propagating(Object executor) {
        // The executors have no getter, and a decorator of the application has to stay.
        var own = (TaskDecorator) new DirectFieldAccessor(executor).getPropertyValue("taskDecorator");
        return own == null ? Unanimo::propagate : task -> Unanimo.propagate(own.decorate(task));
    }

    private static boolean joins(DataSource source) {
        if (source instanceof AbstractRoutingDataSource router) {
            return router.getResolvedDataSources().values().stream().anyMatch(JoiningPostProcessor::joins);
        }
        try {
            return source.isWrapperFor(JoiningDataSource.class);
        } catch (SQLException _) {
            return false;
        }
    }

    private String participant(String bean) {
        for (String property : new String[] {"unanimo.participants." + bean, "unanimo.participant", "spring.application.name"}) {
            String name = environment.getProperty(property, "");
            if (!name.isEmpty()) {
                return name;
            }
        }
        throw new UnanimoException("the bean " + bean + " has no participant: set unanimo.participant to the agent's name");
    }
}
