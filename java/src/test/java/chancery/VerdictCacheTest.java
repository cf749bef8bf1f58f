package chancery;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.junit.jupiter.api.Test;

/** Tests the cache against a model of a node, over a network that delays, reorders, repeats and loses answers. */
class VerdictCacheTest {
    private static final int LEASE_MS = 1000;
    private static final String FORGET = "forget";

    private static Question.Key key(int token) {
        return new Question.Key("token " + token, "", "", null, false, false);
    }

    private static final class Model {
        record Request(int token, VerdictCache.Position position, Stopwatch age) {}

        record Response(Request request, Map<String, Object> lease, boolean isAccepted, long reuseMs, long expiresAt) {}

        final Random random;
        final VerdictCache cache = new VerdictCache(3);
        /** The tag that each revision has changed. A restore starts another history. */
        final List<String> log = new ArrayList<>();
        /** When each revocation counts as enforced: once every earlier lease has expired. */
        final Map<String, Long> enforcedAt = new HashMap<>();
        final List<Request> requests = new ArrayList<>();
        final List<Response> responses = new ArrayList<>();
        /** Every acceptance so far, with its token's expiry. Each stands for running work too. */
        final Map<Acceptance, Long> accepted = new HashMap<>();
        long now, leasedUntil;
        int history, firstToken, hits;

        Model(long seed) {
            random = new Random(seed);
        }

        static List<String> tags(int token) {
            return List.of("token " + token, "agent " + token / 2);
        }

        Stopwatch stopwatch() {
            long started = now;
            return new Stopwatch() {
                @Override
                long millis() {
                    return now - started;
                }
            };
        }

        void step() {
            int token = firstToken + random.nextInt(6), choice = random.nextInt(200);
            if (choice < 50) {
                requests.add(new Request(token, cache.position(), stopwatch()));
            } else if (choice < 100 && !requests.isEmpty()) {
                responses.add(answer(requests.remove(random.nextInt(requests.size()))));
            } else if (choice < 160 && !responses.isEmpty()) {
                int index = random.nextInt(responses.size());
                Response response = random.nextInt(4) == 0 ? responses.get(index) : responses.remove(index);
                if (random.nextInt(5) > 0) {
                    receive(response);
                }
            } else if (choice < 188) {
                now += random.nextInt(random.nextInt(10) == 0 ? 1500 : 150);
            } else if (choice < 198) {
                String tag = tags(token).get(random.nextInt(2));
                log.add(random.nextInt(8) == 0 ? FORGET : tag);
                enforcedAt.putIfAbsent(tag, Math.max(now, leasedUntil));
                firstToken++;
            } else if (choice == 199) {
                history++;
                log.subList(log.size() / 2, log.size()).clear();
            }
        }

        Response answer(Request request) {
            String[] position = request.position().text().split("-");
            List<String> changed = position[0].equals("" + history) ? List.copyOf(log.subList(Integer.parseInt(position[1]), log.size())) : List.of(FORGET);
            boolean forget = changed.contains(FORGET);
            leasedUntil = now + LEASE_MS;
            Map<String, Object> lease = Map.of("ms", LEASE_MS + request.age().millis(), "position", history + "-" + log.size(),
                    "revision", log.size(), "changed", forget ? List.of() : changed, "forget", forget);
            long reuseMs = random.nextInt(5000);
            return new Response(request, lease, tags(request.token()).stream().noneMatch(enforcedAt::containsKey), reuseMs, now + reuseMs);
        }

        void receive(Response response) {
            Request request = response.request();
            long stamp = cache.apply(request.position(), request.age(), response.lease());
            if (response.isAccepted()) {
                var verdict = new Acceptance(Map.of(), tags(request.token()), stamp, request.age(), response.reuseMs(), 0, null);
                cache.put(key(request.token()), verdict);
                accepted.put(verdict, response.expiresAt());
            }
        }

        boolean isStopped(Acceptance verdict) {
            return verdict.tags().stream().anyMatch(tag -> enforcedAt.getOrDefault(tag, Long.MAX_VALUE) <= now);
        }

        void check(String context) {
            for (int token = 0; token < firstToken + 6; token++) {
                if (cache.get(key(token)) instanceof Acceptance verdict && cache.confirm(verdict) != null) {
                    assertFalse(isStopped(verdict), "a hit after a stop, " + context);
                    assertTrue(now < accepted.get(verdict), "a hit after the token's expiry, " + context);
                    hits++;
                }
            }
            for (Acceptance work : accepted.keySet()) {
                assertFalse(cache.confirm(work.tags(), work.stamp()) != null && isStopped(work), "work after a stop, " + context);
            }
        }
    }

    @Test
    void nothingIsConfirmedAfterItsStopIsEnforced() {
        int hits = 0;
        for (int seed = 0; seed < 80; seed++) {
            var model = new Model(seed);
            for (int step = 0; step < 400; step++) {
                model.step();
                model.check("with seed " + seed);
            }
            hits += model.hits;
        }
        assertTrue(hits > 8000, hits + " hits");
    }

    @Test
    void aFullCacheDropsTheLeastRecentlyUsedVerdict() {
        var cache = new VerdictCache(1);
        var verdict = new Acceptance(Map.of(), List.of(), 0, new Stopwatch(), 1, 0, null);
        for (int token = 0; token <= VerdictCache.MAX_VERDICTS; token++) {
            cache.put(key(token), verdict);
            assertNotNull(cache.get(key(0)));
        }
        assertNull(cache.get(key(1)));
        assertNotNull(cache.get(key(2)));
    }
}
