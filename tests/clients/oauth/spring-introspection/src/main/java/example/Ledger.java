package example;

import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServletResponse;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.core.Ordered;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.security.authentication.AuthenticationServiceException;
import org.springframework.security.config.annotation.method.configuration.EnableMethodSecurity;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** A service that validates each request's token by introspection at a node. */
@SpringBootApplication
@EnableMethodSecurity
@RestController
public class Ledger {
    public static void main(String[] arguments) {
        SpringApplication.run(Ledger.class, arguments);
    }

    @GetMapping("/balance")
    @PreAuthorize("hasAuthority('SCOPE_ledger:read')")
    String balance() {
        return "42";
    }

    /** Responds with 503 if no node is reachable. A 401 would make callers discard their valid tokens. */
    @Bean
    FilterRegistrationBean<Filter> unavailable() {
        var registration = new FilterRegistrationBean<Filter>((request, response, chain) -> {
            try {
                chain.doFilter(request, response);
            } catch (AuthenticationServiceException noNodeAnswered) {
                ((HttpServletResponse) response).setStatus(503);
            }
        });
        registration.setOrder(Ordered.HIGHEST_PRECEDENCE);
        return registration;
    }
}
