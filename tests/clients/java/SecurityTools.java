/**
 * kafka-acls, kafka-configs for users and quotas, kafka-topics and kafka-consumer-groups of a secured broker, as its administrator:
 * {@code security-tools HOST:PORT PROPERTIES}.
 */
final class SecurityTools {
    private static final String ACLS = "AclCommand";
    private static final String CONFIGS = "ConfigCommand";

    private final Tools tools;
    private final String user = Checks.unique("tools");

    private SecurityTools(Tools tools) {
        this.tools = tools;
    }

    static void run(String bootstrap, String[] arguments) throws Exception {
        SecurityTools security = new SecurityTools(new Tools(bootstrap, "--command-config", arguments[2]));
        security.acls();
        security.roles();
        security.users();
        security.quotas();
        security.topicsAndGroups();
    }

    private String acls(String... arguments) throws Exception {
        return tools.ok(ACLS, arguments);
    }

    private void acls() throws Exception {
        String[] read = {"--allow-principal", "User:" + user, "--operation", "Read", "--topic", user};
        String[] prefixed = {"--resource-pattern-type", "prefixed"};
        Tools.contains(acls(Tools.with(read, "--add")), "operation=READ");
        Tools.contains(acls(Tools.with(Tools.with(read, "--add"), prefixed)), "patternType=PREFIXED");
        acls("--add", "--deny-principal", "User:" + user, "--deny-host", "192.0.2.7", "--operation", "All", "--topic", user);
        listed("literal and denied", 2, "--topic", user);
        listed("the prefix as well", 3, "--topic", user, "--resource-pattern-type", "match");
        listed("the prefix alone", 1, Tools.with(prefixed, "--topic", user));
        Tools.contains(acls("--list", "--principal", "User:" + user), "host=192.0.2.7, operation=ALL, permissionType=DENY");
        acls(Tools.with(read, "--remove", "--force"));
        listed("what was denied stays", 1, "--topic", user);
        acls("--remove", "--force", "--topic", user, "--resource-pattern-type", "match");
        listed("nothing", 0, "--topic", user, "--resource-pattern-type", "any");
        Checks.step("kafka-acls: add, list, remove, prefixes");
    }

    /** Waits until the tool lists so many entries of this user. */
    private void listed(String what, int count, String... filter) throws Exception {
        Checks.eventually(what, () -> acls(Tools.with(filter, "--list")).lines()
                .filter(line -> line.contains("principal=User:" + user)).count() == count);
    }

    private void roles() throws Exception {
        String[] producer = {"--allow-principal", "User:" + user, "--producer", "--topic", user, "--transactional-id", user};
        String[] consumer = {"--allow-principal", "User:" + user, "--consumer", "--topic", user, "--group", user};
        acls(Tools.with(producer, "--add", "--idempotent"));
        listed("what a producer needs of the topic", 3, "--topic", user);
        listed("and of its transactions", 2, "--transactional-id", user);
        acls(Tools.with(consumer, "--add"));
        listed("a consumer reads, too", 4, "--topic", user);
        listed("as a group", 1, "--group", user);
        acls(Tools.with(producer, "--remove", "--force", "--idempotent"));
        acls(Tools.with(consumer, "--remove", "--force"));
        listed("no rights are left", 0);
        Checks.step("kafka-acls --producer, --consumer");
    }

    private void users() throws Exception {
        String[] entity = {"--entity-type", "users", "--entity-name", user};
        Tools.contains(tools.ok(CONFIGS, Tools.with(entity, "--alter", "--add-config",
                "SCRAM-SHA-256=[iterations=8192,password=" + user + "],SCRAM-SHA-512=[password=" + user + "]")), "Completed updating");
        Checks.eventually("the user is described", () -> {
            String described = tools.ok(CONFIGS, Tools.with(entity, "--describe"));
            return described.contains("SCRAM-SHA-256=iterations=8192") && described.contains("SCRAM-SHA-512=iterations=4096");
        });
        tools.ok(CONFIGS, Tools.with(entity, "--alter", "--delete-config", "SCRAM-SHA-256"));
        Checks.eventually("one credential is gone", () -> !tools.ok(CONFIGS, Tools.with(entity, "--describe")).contains("SHA-256"));
        tools.ok(CONFIGS, Tools.with(entity, "--alter", "--delete-config", "SCRAM-SHA-512"));
        Checks.eventually("both are", () -> !tools.ok(CONFIGS, Tools.with(entity, "--describe")).contains("SCRAM"));
        Checks.step("kafka-configs: users");
    }

    private void quotas() throws Exception {
        String[][] entities = {{"--entity-type", "users", "--entity-name", user}, {"--entity-type", "clients", "--entity-default"},
            {"--entity-type", "users", "--entity-name", user, "--entity-type", "clients", "--entity-name", user}};
        for (String[] entity : entities) {
            tools.ok(CONFIGS, Tools.with(entity, "--alter", "--add-config", "producer_byte_rate=1048576,request_percentage=150"));
            Checks.eventually("the quota is described", () -> tools.ok(CONFIGS, Tools.with(entity, "--describe"))
                    .contains("producer_byte_rate=1048576"));
            tools.ok(CONFIGS, Tools.with(entity, "--alter", "--delete-config", "producer_byte_rate,request_percentage"));
            Checks.eventually("it is gone", () -> !tools.ok(CONFIGS, Tools.with(entity, "--describe")).contains("_byte_rate="));
        }
        Checks.step("kafka-configs: quotas");
    }

    private void topicsAndGroups() throws Exception {
        String groups = "consumer.group.ConsumerGroupCommand";
        tools.ok("TopicCommand", "--create", "--topic", user, "--partitions", "2");
        Checks.eventually("the topic is listed", () -> tools.ok("TopicCommand", "--list").contains(user));
        Tools.contains(tools.ok("TopicCommand", "--describe", "--topic", user), "PartitionCount: 2");
        tools.ok(groups, "--reset-offsets", "--group", user, "--topic", user, "--to-latest", "--execute");
        Tools.contains(tools.ok(groups, "--list"), user);
        Tools.contains(tools.ok(groups, "--describe", "--group", user), user);
        tools.ok(groups, "--delete", "--group", user);
        tools.ok("TopicCommand", "--delete", "--topic", user);
        Checks.step("kafka-topics, kafka-consumer-groups");
    }
}
