package example;

import chancery.Caller;
import chancery.ReuseStats;
import com.nimbusds.jose.util.JSONObjectUtils;
import io.vertx.ext.web.RoutingContext;
import jakarta.inject.Inject;
import jakarta.ws.rs.GET;
import jakarta.ws.rs.POST;
import jakarta.ws.rs.Path;
import jakarta.ws.rs.QueryParam;
import jakarta.ws.rs.core.Response;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;

/** The conformance suite's routes, which build.sh adds to the Quarkus example. */
@Path("/")
public class QuarkusRoutes {
    @Inject Protection protection;

    @POST
    @Path("work")
    public void work(RoutingContext context, @QueryParam("id") String id) {
        System.out.print("began " + id + "\n");
        try {
            while (true) {
                context.<Caller>get("caller").check();
                LockSupport.parkNanos(50_000_000);
            }
        } finally {
            System.out.print("\nended " + id + "\n");
        }
    }

    @GET
    @Path("claims")
    public String claims(RoutingContext context) {
        Caller caller = context.get("caller");
        var claims = new HashMap<String, Object>();
        claims.put("tenant", caller.tenant());
        claims.put("policy", caller.claim("policy"));
        claims.put("groups", caller.claim("groups"));
        return JSONObjectUtils.toJSONString(claims);
    }

    @GET
    @Path("{path:.*}")
    public Response identify(RoutingContext context) {
        Caller caller = context.get("caller");
        ReuseStats stats = protection.cluster.reuseStats();
        return Response.ok(JSONObjectUtils.toJSONString(Map.of("subject", caller.getName(), "owners", caller.owners())))
                .header("Reuse-Stats", ProcessHandle.current().pid() + " " + stats.hits() + " " + stats.misses()).build();
    }
}
