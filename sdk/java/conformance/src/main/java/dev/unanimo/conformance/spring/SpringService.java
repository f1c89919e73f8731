package dev.unanimo.conformance.spring;

import dev.unanimo.Unanimo;
import dev.unanimo.conformance.Database;
import dev.unanimo.conformance.Routes;
import dev.unanimo.conformance.Store;
import java.sql.SQLException;
import java.util.Map;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.annotation.Bean;
import org.springframework.core.task.AsyncTaskExecutor;
import org.springframework.http.MediaType;
import org.springframework.web.client.RestClient;

/** The test service with Spring Boot. The profile selects the store. */
@SpringBootApplication(proxyBeanMethods = false)
class SpringService {
    static void main() throws SQLException {
        var database = Database.fromEnvironment();
        new SpringApplicationBuilder(SpringService.class).properties(Map.of(
                "server.address", "127.0.0.1",
                "server.port", System.getenv("CONFORM_PORT"),
                "unanimo.participant", System.getenv("CONFORM_PARTICIPANT"),
                "spring.datasource.url", database.url(),
                "spring.datasource.username", database.user(),
                "spring.datasource.password", database.password(),
                "spring.threads.virtual.enabled", "true",
                "spring.main.banner-mode", "off",
                "logging.level.root", "warn")).run();
    }

    @Bean
    Routes routes(Unanimo unanimo, Store store, RestClient.Builder clients, AsyncTaskExecutor executor) {
        var http = clients.build();
        Routes.Client client = (url, body) -> http.post().uri(url)
                .contentType(MediaType.APPLICATION_JSON).body(body).retrieve().toBodilessEntity();
        return new Routes(unanimo, store, client, executor);
    }
}
