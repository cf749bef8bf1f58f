package chancery;

import jakarta.servlet.Filter;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.config.annotation.web.configurers.AbstractHttpConfigurer;
import org.springframework.security.config.http.SessionCreationPolicy;
import org.springframework.security.core.authority.SimpleGrantedAuthority;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.security.web.authentication.preauth.PreAuthenticatedAuthenticationToken;
import org.springframework.security.web.authentication.www.BasicAuthenticationFilter;

/** Spring Security configuration. */
public final class ChancerySecurity {
    private ChancerySecurity() {}

    /**
     * Builds a filter chain whose every request needs a token for the audience, with all of the scopes. The
     * principal is the {@link Caller}, and each scope is an authority, such as {@code SCOPE_ledger:read}.
     */
    public static SecurityFilterChain protect(HttpSecurity http, Cluster cluster, String audience, String... scopes) throws Exception {
        var tokens = new ChanceryFilter(cluster, audience, scopes);
        Filter filter = (request, response, chain) -> tokens.doFilter(request, response, (admitted, unchanged) -> {
            Caller caller = Caller.of(request);
            var authorities = caller.scopes().stream().map(it -> new SimpleGrantedAuthority("SCOPE_" + it)).toList();
            var context = SecurityContextHolder.createEmptyContext();
            context.setAuthentication(new PreAuthenticatedAuthenticationToken(caller, "", authorities));
            SecurityContextHolder.setContext(context);
            chain.doFilter(request, response);
        });
        // The service uses no cookies or sessions, so it needs neither CSRF protection nor logout.
        return http.csrf(AbstractHttpConfigurer::disable)
                .logout(AbstractHttpConfigurer::disable)
                .sessionManagement(it -> it.sessionCreationPolicy(SessionCreationPolicy.STATELESS))
                .addFilterAt(filter, BasicAuthenticationFilter.class)
                .build();
    }
}
