package dev.unanimo.spring;

import dev.unanimo.Settings;
import dev.unanimo.Unanimo;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import javax.sql.DataSource;
import org.springframework.aop.Advisor;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.aop.support.annotation.AnnotationMatchingPointcut;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.boot.autoconfigure.condition.ConditionalOnWebApplication;
import org.springframework.boot.http.client.ClientHttpRequestFactoryBuilder;
import org.springframework.boot.http.client.HttpClientSettings;
import org.springframework.boot.restclient.RestClientCustomizer;
import org.springframework.boot.restclient.RestTemplateBuilder;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Role;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.core.env.Environment;
import org.springframework.util.function.SingletonSupplier;
import org.springframework.web.servlet.HandlerExceptionResolver;
import org.springframework.web.servlet.config.annotation.WebMvcConfigurer;
import tools.jackson.databind.json.JsonMapper;

/** The beans of the starter. */
@AutoConfiguration(afterName = "org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration")
public final class UnanimoAutoConfiguration {
    UnanimoAutoConfiguration() {
    }

    @Bean
    @ConditionalOnMissingBean
    Unanimo unanimo(Environment environment, ObjectProvider<JsonMapper> json) {
        var settings = Settings.from(variable ->
                environment.getProperty(variable.toLowerCase(Locale.ROOT).replaceFirst("_", ".").replace('_', '-')));
        return new Unanimo(settings, json.getIfUnique(JsonMapper::shared));
    }

    @Bean
    static BeanPostProcessor unanimoPostProcessor(Environment environment) {
        return new JoiningPostProcessor(environment);
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static Advisor unanimoAdvisor(ObjectProvider<Unanimo> unanimo) {
        var advisor = new DefaultPointcutAdvisor(new AnnotationMatchingPointcut(null, UnanimoTransaction.class, true),
                new TransactionAdvice(SingletonSupplier.of(unanimo::getObject)));
        // Outside of @Transactional, which has the lowest precedence.
        advisor.setOrder(Ordered.LOWEST_PRECEDENCE - 100);
        return advisor;
    }

    @Bean
    @ConditionalOnMissingBean
    @ConditionalOnSingleCandidate(DataSource.class)
    OutboxTemplate unanimoOutbox(DataSource source) {
        return new OutboxTemplate(source);
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnWebApplication(type = ConditionalOnWebApplication.Type.SERVLET)
    static class Server {
        @Bean
        FilterRegistrationBean<JoiningFilter> unanimoFilter(Unanimo unanimo) {
            var registration = new FilterRegistrationBean<>(new JoiningFilter(unanimo));
            // After Spring Security and Spring Session, whose own SQL and calls are no part of the transaction.
            registration.setOrder(-50);
            return registration;
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnWebApplication(type = ConditionalOnWebApplication.Type.SERVLET)
    @ConditionalOnClass(WebMvcConfigurer.class)
    static class Controllers {
        @Bean
        WebMvcConfigurer unanimoProblems(ObjectProvider<Unanimo> unanimo) {
            return new WebMvcConfigurer() {
                @Override
                public void extendHandlerExceptionResolvers(List<HandlerExceptionResolver> resolvers) {
                    new ProblemResolver(unanimo.getObject()).insertInto(resolvers);
                }
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(RestClientCustomizer.class)
    static class Client {
        @Bean
        @Order(Ordered.HIGHEST_PRECEDENCE)
        RestClientCustomizer unanimoRestClientCustomizer(
                ObjectProvider<ClientHttpRequestFactoryBuilder<?>> builders, ObjectProvider<HttpClientSettings> settings) {
            var factory = new EnlistingRequestFactory(
                    builders.getIfAvailable(ClientHttpRequestFactoryBuilder::detect), settings.getIfAvailable());
            return client -> client.requestInterceptor(new EnlistingInterceptor()).requestFactory(factory);
        }
    }

    /** A customizer alone would not do, because it gets a factory that is built already, with the template's own settings. */
    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.restclient.RestTemplateBuilder")
    @SuppressWarnings("removal")
    static class Templates {
        @Bean
        static BeanPostProcessor unanimoRestTemplatePostProcessor() {
            return new BeanPostProcessor() {
                @Override
                public Object postProcessAfterInitialization(Object bean, String name) {
                    return bean instanceof RestTemplateBuilder templates ? enlisting(templates) : bean;
                }
            };
        }

        private static RestTemplateBuilder enlisting(RestTemplateBuilder templates) {
            ClientHttpRequestFactoryBuilder<?> factories =
                    Objects.requireNonNullElseGet(templates.requestFactoryBuilder(), ClientHttpRequestFactoryBuilder::simple);
            return templates.requestFactoryBuilder(settings -> new EnlistingRequestFactory(factories, settings))
                    .additionalCustomizers(template -> template.getInterceptors().add(new EnlistingInterceptor()));
        }
    }
}
