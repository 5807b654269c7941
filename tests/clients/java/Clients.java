import java.util.HashMap;
import java.util.Map;

/** The Java producer, consumer and AdminClient against a broker: {@code java Clients SCENARIO HOST:PORT [ARGUMENT]...}. */
public final class Clients {
    private Clients() {
    }

    interface Scenario {
        void run(String bootstrap, String[] arguments) throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, Scenario> scenarios = new HashMap<>(Map.of(
                "roundtrip", RoundTrip::run,
                "groups", Groups::run,
                "admin", Administration::run,
                "tools", Tools::run,
                "compacted", Compacted::run,
                "streams", Streams::run,
                "transactions", Transactions::run,
                "report", Report::run,
                "chaos", ChaosProducer::run));
        scenarios.put("transact", Transacting::run);
        scenarios.put("follow", Follow::run);
        scenarios.put("ways", Ways::run);
        scenarios.put("refusals", Refusals::run);
        scenarios.put("security-tools", SecurityTools::run);
        scenarios.put("rights", Rights::run);
        scenarios.put("verdicts", ConsoleClients::verdicts);
        scenarios.put("all-groups", ConsoleClients::allGroups);
        scenarios.put("provider", Tokens::provider);
        scenarios.put("tokens", Tokens::run);
        scenarios.put("consumer-groups", ConsumerGroups::run);
        scenarios.put("migration", ConsumerGroups::migration);
        scenarios.put("share-groups", ShareGroups::run);
        scenarios.put("members", ShareGroups::members);
        scenarios.put("streams-groups", StreamsGroups::run);
        scenarios.put("assignors", Assignors::run);
        scenarios.put("count", ExactlyOnce::count);
        scenarios.put("counted", ExactlyOnce::counted);
        try {
            scenarios.get(arguments[0]).run(arguments[1], arguments);
        } catch (Throwable failure) {
            System.out.flush();
            failure.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        System.out.println("passed " + arguments[0]);
        System.out.flush();
        Runtime.getRuntime().halt(0);
    }
}
