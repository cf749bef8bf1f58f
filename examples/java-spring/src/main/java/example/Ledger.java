package example;

import chancery.Caller;
import chancery.ChancerySecurity;
import chancery.Cluster;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.security.autoconfigure.UserDetailsServiceAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.core.annotation.AuthenticationPrincipal;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** A service that requires a token with the scope ledger:read. */
@SpringBootApplication(exclude = UserDetailsServiceAutoConfiguration.class)
@RestController
public class Ledger {
    public static void main(String[] arguments) {
        SpringApplication.run(Ledger.class, arguments);
    }

    @Bean
    SecurityFilterChain security(HttpSecurity http) throws Exception {
        return ChancerySecurity.protect(http, Cluster.fromProfile("ledger").withReuse(), "http://localhost:8080", "ledger:read");
    }

    @GetMapping("/balance")
    String balance(@AuthenticationPrincipal Caller caller) {
        return "42 for " + caller.getName();
    }
}
