package example;

import chancery.Caller;
import io.vertx.ext.web.RoutingContext;
import jakarta.ws.rs.GET;
import jakarta.ws.rs.Path;

/** A service whose callers {@link Protection} has checked. */
@Path("/balance")
public class Ledger {
    @GET
    public String balance(RoutingContext context) {
        Caller caller = context.get("caller");
        return "42 for " + caller.getName();
    }
}
