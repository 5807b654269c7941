import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.File;
import java.io.InputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.util.List;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Kafka's console tools, each through its own main method as its shell script calls it, all in one JVM (a start of a JVM
 * costs more than most tools' work). Exits are trapped, standard input and output replaced for the time of a tool.
 */
final class Tools {
    private static final String TOOLS = "org.apache.kafka.tools.";

    private final String bootstrap;
    /** What every tool is given besides the address. */
    private final String[] wayIn;
    private final String topic = Checks.unique("tools");
    private final String group = Checks.unique("tools");

    Tools(String bootstrap, String... wayIn) {
        this.bootstrap = bootstrap;
        this.wayIn = wayIn;
    }

    static void run(String bootstrap, String[] arguments) throws Exception {
        Tools tools = new Tools(bootstrap);
        tools.cluster();
        tools.topics();
        tools.configs();
        tools.console();
        tools.consumerGroups();
        tools.offsetsAndRecords();
        tools.producers();
        tools.transactions();
        tools.features();
        tools.logDirs();
        tools.reassignment();
        tools.performance();
        tools.deletes();
    }

    /** What a tool calls instead of ending the process. */
    private static final class Exited extends RuntimeException {
        final int code;

        Exited(int code) {
            super("exit " + code, null, false, false);
            this.code = code;
        }
    }

    /** Runs a tool that must succeed and gives its output. {@code --bootstrap-server} is added. */
    String ok(String name, String... arguments) throws Exception {
        return ok(InputStream.nullInputStream(), name, arguments);
    }

    private String ok(InputStream input, String name, String... arguments) throws Exception {
        StringBuilder output = new StringBuilder();
        int code = call(input, output, name, arguments);
        Checks.check(code == 0, name + " " + String.join(" ", arguments) + " left with " + code + ":\n" + output);
        return output.toString();
    }

    private int call(InputStream input, StringBuilder output, String name, String... arguments) throws Exception {
        String[] address = with(new String[]{"--bootstrap-server", bootstrap}, wayIn);
        // kafka-cluster wants its command first; kafka-producer-perf-test takes the address as a property of its own.
        String[] all = switch (name) {
            case "ClusterTool" -> with(arguments, address);
            case "ProducerPerformance" -> arguments;
            default -> with(address, arguments);
        };
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        PrintStream stream = new PrintStream(bytes, true, StandardCharsets.UTF_8);
        InputStream standardInput = System.in;
        PrintStream standardOutput = System.out;
        PrintStream standardError = System.err;
        // The first exit counts: some tools catch what the trap throws and exit once more.
        Integer[] code = {null};
        Exit.Procedure exit = (status, message) -> {
            code[0] = code[0] == null ? status : code[0];
            throw new Exited(status);
        };
        Exit.setExitProcedure(exit);
        Exit.setHaltProcedure(exit);
        System.setIn(input);
        System.setOut(stream);
        System.setErr(stream);
        try {
            String full = name.startsWith("kafka.") ? name : TOOLS + name;
            Class.forName(full).getMethod("main", String[].class).invoke(null, (Object) all);
        } catch (java.lang.reflect.InvocationTargetException thrown) {
            if (!(thrown.getCause() instanceof Exited) && code[0] == null) {
                code[0] = -1;
                thrown.getCause().printStackTrace(stream);
            }
        } finally {
            System.setIn(standardInput);
            System.setOut(standardOutput);
            System.setErr(standardError);
            output.append(bytes.toString(StandardCharsets.UTF_8));
        }
        return code[0] == null ? 0 : code[0];
    }

    void refused(String expected, String name, String... arguments) throws Exception {
        StringBuilder output = new StringBuilder();
        int code = call(InputStream.nullInputStream(), output, name, arguments);
        Checks.check(code != 0, name + " must fail, but said:\n" + output);
        contains(output.toString(), expected);
    }

    static void contains(String output, String expected) {
        Checks.check(output.contains(expected), "\"" + expected + "\" expected in:\n" + output);
    }

    private static InputStream lines(String... lines) {
        return new ByteArrayInputStream((String.join("\n", lines) + "\n").getBytes(StandardCharsets.UTF_8));
    }

    private void cluster() throws Exception {
        contains(ok("ClusterTool", "cluster-id"), "Cluster ID: ");
        contains(ok("BrokerApiVersionsCommand"), "Produce(0): ");
        Checks.step("kafka-cluster, kafka-broker-api-versions");
    }

    private void topics() throws Exception {
        contains(ok("TopicCommand", "--create", "--topic", topic, "--partitions", "2", "--replication-factor", "" + Checks.REPLICAS,
                "--config", "retention.ms=3600000"), "Created topic " + topic);
        Checks.eventually("the topic is listed", () -> ok("TopicCommand", "--list").contains(topic));
        refused("already exists", "TopicCommand", "--create", "--topic", topic);
        ok("TopicCommand", "--create", "--if-not-exists", "--topic", topic);
        // Whichever node is asked hears of a topic a moment after it was made.
        Checks.eventually("the topic can be altered", () -> call(InputStream.nullInputStream(), new StringBuilder(),
                "TopicCommand", "--alter", "--topic", topic, "--partitions", "3") == 0);
        Checks.eventually("its partitions are in sync", () -> !ok("TopicCommand", "--describe",
                "--under-replicated-partitions").contains("Topic: " + topic));
        String described = until("three partitions", text -> text.contains("PartitionCount: 3"), "TopicCommand", "--describe", "--topic", topic);
        contains(described, "retention.ms=3600000");
        Checks.equal(described.lines().filter(line -> line.contains("Leader: ")).count(), 3L, "partitions with a leader");
        Checks.step("kafka-topics");
    }

    private void producers() throws Exception {
        String written = Checks.unique("written");
        ok("TopicCommand", "--create", "--topic", written, "--partitions", "1", "--replication-factor", "" + Checks.REPLICAS);
        ok(lines("a", "b", "c"), "ConsoleProducer", "--topic", written);
        // The console producer sends what it has read a moment after it has ended.
        String[] describe = {"describe-producers", "--topic", written, "--partition", "0"};
        Checks.eventually("a producer is known", () -> ok("TransactionsCommand", describe).strip().lines().count() > 1);
        String described = ok("TransactionsCommand", describe);
        String[] producer = described.strip().lines().skip(1).findFirst().orElse("").trim().split("\\s+");
        Checks.equal(producer.length, 6, "columns of the producer in:\n" + described);
        Checks.equal(producer[3], "2", "the last sequence number in:\n" + described);
        Checks.equal(producer[5], "None", "the open transaction in:\n" + described);
        Checks.step("kafka-transactions describe-producers");
    }

    private void transactions() throws Exception {
        String written = Checks.unique("hangs");
        String id = Checks.unique("tools");
        ok("TopicCommand", "--create", "--topic", written, "--partitions", "1", "--replication-factor", "" + Checks.REPLICAS);
        try (var producer = RoundTrip.producer(Checks.configs(bootstrap, "transactional.id", id))) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(written, 0, null, RoundTrip.bytes("open"))).get();
            Checks.eventually("the transaction is listed", () -> ok("TransactionsCommand", "list").lines()
                    .anyMatch(line -> line.startsWith(id) && line.contains("Ongoing")));
            String described = ok("TransactionsCommand", "describe", "--transactional-id", id);
            contains(described, written + "-0");
            ok("TransactionsCommand", "find-hanging", "--topic", written);
            String[] partition = {"--topic", written, "--partition", "0"};
            ok("TransactionsCommand", with(new String[]{"abort"}, with(partition, "--start-offset", "0")));
            String left = ok("TransactionsCommand", with(new String[]{"describe-producers"}, partition));
            Checks.check(left.strip().endsWith("None"), "an aborted transaction is open:\n" + left);
            producer.abortTransaction();
        }
        Checks.step("kafka-transactions");
    }

    private void features() throws Exception {
        contains(ok("FeatureCommand", "describe"), "Feature: transaction.version");
        refused("Can't downgrade", "FeatureCommand", "upgrade", "--feature", "transaction.version=1");
        refused("does not support this feature", "FeatureCommand", "upgrade", "--feature", "eligible.leader.replicas.version=1");
        String level = "(?s).*Feature: transaction.version[^\\n]*FinalizedVersionLevel: %d.*";
        ok("FeatureCommand", "downgrade", "--feature", "transaction.version=1");
        Checks.eventually("the lower level is told", () -> ok("FeatureCommand", "describe").matches(level.formatted(1)));
        ok("FeatureCommand", "upgrade", "--feature", "transaction.version=2");
        Checks.eventually("the higher level is told", () -> ok("FeatureCommand", "describe").matches(level.formatted(2)));
        Checks.step("kafka-features");
    }

    private void configs() throws Exception {
        String config = "ConfigCommand";
        String[] entity = {"--entity-type", "topics", "--entity-name", topic};
        contains(ok(config, with(entity, "--alter", "--add-config", "max.message.bytes=123456")), "Completed updating config");
        until("the config is set", text -> text.contains("max.message.bytes=123456"), config, with(entity, "--describe"));
        ok(config, with(entity, "--alter", "--delete-config", "max.message.bytes"));
        until("the config is gone", text -> !text.contains("max.message.bytes"), config, with(entity, "--describe"));
        until("the default applies", text -> text.contains("max.message.bytes=1048588"), config, with(entity, "--describe", "--all"));
        refused("no.such.config", config, with(entity, "--alter", "--add-config", "no.such.config=1"));
        String[] broker = {"--entity-type", "brokers", "--entity-default"};
        ok(config, with(broker, "--alter", "--add-config", "log.retention.ms=7200000"));
        until("the default is set", text -> text.contains("log.retention.ms=7200000"), config, with(broker, "--describe"));
        ok(config, with(broker, "--alter", "--delete-config", "log.retention.ms"));
        Checks.step("kafka-configs");
    }

    static String[] with(String[] first, String... rest) {
        String[] all = java.util.Arrays.copyOf(first, first.length + rest.length);
        System.arraycopy(rest, 0, all, first.length, rest.length);
        return all;
    }

    private void console() throws Exception {
        String[] sent = IntStream.range(0, 100).mapToObj(n -> "k" + n + ":line " + n).toArray(String[]::new);
        ok(lines(sent), "ConsoleProducer", "--topic", topic, "--reader-property", "parse.key=true",
                "--reader-property", "key.separator=:");
        String[] member = {"--topic", topic, "--group", group, "--from-beginning",
                "--command-property", "interceptor.classes=CommitRecorder"};
        String read = ok("consumer.ConsoleConsumer", with(member,
                "--max-messages", "100", "--timeout-ms", "20000", "--formatter-property", "print.key=true",
                "--formatter-property", "key.separator=:"));
        var got = read.lines().filter(line -> line.startsWith("k")).collect(Collectors.toSet());
        Checks.equal(got, java.util.Set.of(sent), "lines read by the group");
        // The client leaves a partition out of its commit while it validates the position with a new leader.
        for (int retriesLeft = Checks.REPLICAS > 1 ? 2 : 0; ; retriesLeft--) {
            long uncommitted = sent.length - CommitRecorder.offsetSum(topic);
            String again = ok("consumer.ConsoleConsumer", with(member, "--timeout-ms", "4000"));
            Checks.check(again.lines().filter(line -> line.startsWith("line")).count() <= uncommitted,
                    "the group read more than its " + uncommitted + " uncommitted records:\n" + again);
            if (uncommitted == 0) {
                break;
            }
            Checks.check(retriesLeft > 0, "the group has not committed " + uncommitted + " records");
        }
        Checks.step("kafka-console-producer, kafka-console-consumer with a group");
    }

    /** kafka-consumer-groups shows this lag over all partitions of a group. */
    void hasLag(String name, long expected) throws Exception {
        String described = ok("consumer.group.ConsumerGroupCommand", "--describe", "--group", name);
        long lag = described.lines().map(String::strip).filter(line -> line.startsWith(name))
                .mapToLong(line -> Long.parseLong(line.split("\\s+")[5])).sum();
        Checks.equal(lag, expected, "lag in\n" + described);
    }

    private void consumerGroups() throws Exception {
        String tool = "consumer.group.ConsumerGroupCommand";
        until("the group is listed", text -> text.contains(group), tool, "--list");
        hasLag(group, 0);
        contains(ok(tool, "--describe", "--group", group, "--state"), "Empty");
        contains(ok(tool, "--reset-offsets", "--group", group, "--topic", topic, "--to-earliest", "--execute"), topic);
        hasLag(group, 100);
        ok(tool, "--delete-offsets", "--group", group, "--topic", topic);
        ok(tool, "--delete", "--group", group);
        Checks.check(!ok(tool, "--list").contains(group), "the group is deleted");
        Checks.step("kafka-consumer-groups: list, describe, reset, delete");
    }

    private long total(String time) throws Exception {
        return ok("GetOffsetShell", "--topic", topic, "--time", time).lines().map(line -> line.split(":"))
                .filter(part -> part.length == 3).mapToLong(part -> Long.parseLong(part[2].strip())).sum();
    }

    private void offsetsAndRecords() throws Exception {
        Checks.equal(total("latest"), 100L, "sum of latest offsets");
        Checks.equal(total("earliest"), 0L, "sum of earliest offsets");
        File file = File.createTempFile("delete-records", ".json", new File(System.getProperty("java.io.tmpdir")));
        Files.writeString(file.toPath(), "{\"version\":1,\"partitions\":[{\"topic\":\"" + topic
                + "\",\"partition\":0,\"offset\":3}]}");
        contains(ok("DeleteRecordsCommand", "--offset-json-file", file.getPath()), "low_watermark: 3");
        Checks.check(file.delete(), "the file is deleted");
        Checks.equal(total("earliest"), 3L, "sum of earliest offsets after the delete");
        Checks.step("kafka-get-offsets, kafka-delete-records");
    }

    private void logDirs() throws Exception {
        contains(ok("LogDirsCommand", "--describe", "--topic-list", topic), "\"partition\":\"" + topic + "-0\"");
        Checks.step("kafka-log-dirs");
    }

    /** A throttled move as the documentation advises it: set, seen, and taken back by --verify. */
    private void reassignment() throws Exception {
        String tool = "reassign.ReassignPartitionsCommand";
        String config = "ConfigCommand";
        String[] entity = {"--entity-type", "topics", "--entity-name", topic};
        String[] broker = {"--entity-type", "brokers", "--entity-name", "1"};
        int[] fewer = IntStream.rangeClosed(1, Math.max(1, Checks.REPLICAS - 1)).toArray();
        int[] all = IntStream.rangeClosed(1, Checks.REPLICAS).toArray();
        File plan = File.createTempFile("reassign", ".json", new File(System.getProperty("java.io.tmpdir")));
        for (int[] replicas : List.of(fewer, all)) {
            String nodes = IntStream.of(replicas).mapToObj(Integer::toString).collect(Collectors.joining(","));
            Files.writeString(plan.toPath(), "{\"version\":1,\"partitions\":[{\"topic\":\"" + topic
                    + "\",\"partition\":0,\"replicas\":[" + nodes + "]}]}");
            String[] planned = {"--reassignment-json-file", plan.getPath()};
            contains(ok(tool, with(planned, "--execute", "--throttle", "1000000")), "Successfully started");
            Checks.eventually("the node throttles", () -> ok(config, with(broker, "--describe"))
                    .contains("leader.replication.throttled.rate=1000000"));
            Checks.eventually("and knows whom", () -> ok(config, with(entity, "--describe"))
                    .contains("leader.replication.throttled.replicas=0:1"));
            Checks.eventually("the move ends", () -> ok(tool, with(planned, "--verify")).contains("is completed"));
            Checks.eventually("the throttles are gone", () -> !ok(config, with(entity, "--describe")).contains("throttled")
                    && !ok(config, with(broker, "--describe")).contains("throttled"));
        }
        Checks.check(plan.delete(), "the file is deleted");
        refused("[partitionId]:[brokerId]", config,
                with(entity, "--alter", "--add-config", "leader.replication.throttled.replicas=0-1"));
        Checks.step("kafka-reassign-partitions: a throttled move");
    }

    private void performance() throws Exception {
        String perf = Checks.unique("tools-perf");
        String produced = ok("ProducerPerformance", "--topic", perf, "--num-records", "200000", "--record-size", "200",
                "--throughput", "-1", "--producer-props", "bootstrap.servers=" + bootstrap, "linger.ms=5");
        contains(produced, "200000 records sent");
        String consumed = ok("ConsumerPerformance", "--topic", perf, "--num-records", "200000", "--timeout", "30000");
        contains(consumed, "MB.sec");
        Checks.check(consumed.contains(" 200000, ") || consumed.contains(" 20"), "consumed:\n" + consumed);
        Checks.step("kafka-producer-perf-test: " + last(produced));
        Checks.step("kafka-consumer-perf-test: " + last(consumed));
        // By itself the tool makes one replica, which a cluster that asks for two in sync takes no record for.
        String timed = Checks.unique("tools-latency");
        ok("TopicCommand", "--create", "--topic", timed, "--partitions", "1", "--replication-factor", "" + Checks.REPLICAS);
        String latency = ok("EndToEndLatency", "--topic", timed, "--num-records", "200",
                "--producer-acks", "all", "--record-size", "100");
        contains(latency, "Avg latency");
        Checks.step("kafka-e2e-latency: " + last(latency));
    }

    private static String last(String output) {
        List<String> lines = output.lines().filter(line -> !line.isBlank()).toList();
        return lines.get(lines.size() - 1).strip();
    }

    private void deletes() throws Exception {
        ok("TopicCommand", "--delete", "--topic", topic);
        Checks.eventually("the topic is gone", () -> !ok("TopicCommand", "--list").contains(topic));
        refused("does not exist", "TopicCommand", "--delete", "--topic", topic);
        Checks.step("kafka-topics --delete");
    }

    /** Runs a read-only tool until it succeeds with the wanted output: the node that answers may be behind. */
    private String until(String what, java.util.function.Predicate<String> wanted, String name, String... arguments) throws Exception {
        StringBuilder output = new StringBuilder();
        Checks.eventually(what, () -> {
            output.setLength(0);
            return call(InputStream.nullInputStream(), output, name, arguments) == 0 && wanted.test(output.toString());
        });
        return output.toString();
    }
}
