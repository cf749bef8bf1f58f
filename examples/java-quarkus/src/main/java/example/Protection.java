package example;

import chancery.Caller;
import chancery.ChanceryException;
import chancery.Cluster;
import chancery.IncomingCall;
import chancery.Refusal;
import chancery.Verifier;
import io.quarkus.runtime.Startup;
import io.smallrye.mutiny.Uni;
import io.vertx.ext.web.RoutingContext;
import jakarta.inject.Singleton;
import jakarta.ws.rs.core.Response;
import org.eclipse.microprofile.config.inject.ConfigProperty;
import org.jboss.resteasy.reactive.server.ServerExceptionMapper;
import org.jboss.resteasy.reactive.server.ServerRequestFilter;

/** Requires a token for every REST endpoint. */
@Singleton
@Startup
public class Protection {
    final Cluster cluster = Cluster.fromEnv().withReuse();
    private final Verifier verifier;

    Protection(@ConfigProperty(name = "ledger.audience") String audience, @ConfigProperty(name = "ledger.scope") String scope) {
        verifier = new Verifier(cluster, audience, scope);
    }

    @ServerRequestFilter(preMatching = true)
    public Uni<Response> protect(RoutingContext context) {
        var call = IncomingCall.of(context.request().method().name(), context.request().path(), context.request().headers()::getAll);
        return Uni.createFrom().completionStage(verifier.verifyAsync(call)).map(verdict -> switch (verdict) {
            case Caller caller -> { context.put("caller", caller); yield null; }
            case Refusal refusal -> response(refusal);
        });
    }

    /** Answers 403 if a handler fails in {@link Caller#check}. */
    @ServerExceptionMapper
    public Response stopped(ChanceryException error) {
        return Refusal.of(error).map(Protection::response).orElseThrow(() -> error);
    }

    private static Response response(Refusal refusal) {
        var response = Response.status(refusal.status()).entity(refusal.body());
        refusal.headers().forEach(response::header);
        return response.build();
    }
}
