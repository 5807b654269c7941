import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ConsumerGroupDescription;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.GroupState;
import org.apache.kafka.common.GroupType;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.InvalidRegularExpression;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.errors.UnreleasedInstanceIdException;
import org.apache.kafka.common.errors.UnsupportedAssignorException;

/** Consumers with {@code group.protocol=consumer}, and an application that changes to it and back while records flow. */
final class ConsumerGroups {
    private static final String TOOL = "consumer.group.ConsumerGroupCommand";

    private final String bootstrap;
    private final Admin admin;
    private final Producer<byte[], byte[]> producer;
    /** Of the group, and of its topic. */
    private final String name = Checks.unique("consumers");
    private final Map<TopicPartition, Member> owners = new ConcurrentHashMap<>();
    private final Set<String> read = ConcurrentHashMap.newKeySet();
    private final List<String> wrongs = new CopyOnWriteArrayList<>();
    private int sent;
    /** Where the coordinator is killed: the file that asks for that. */
    private Path killOrder;

    private ConsumerGroups(String bootstrap, Admin admin, Producer<byte[], byte[]> producer) throws Exception {
        this.bootstrap = bootstrap;
        this.admin = admin;
        this.producer = producer;
        admin.createTopics(List.of(new NewTopic(name, 6, Checks.REPLICAS))).all().get();
    }

    static void run(String bootstrap, String[] arguments) throws Exception {
        try (Admin admin = Admin.create(Checks.configs(bootstrap)); var producer = RoundTrip.producer(Checks.configs(bootstrap))) {
            new ConsumerGroups(bootstrap, admin, producer).comeAndGo();
            new ConsumerGroups(bootstrap, admin, producer).staticByPattern();
            new ConsumerGroups(bootstrap, admin, producer).thereAndBack(RangeAssignor.class);
            new ConsumerGroups(bootstrap, admin, producer).thereAndBack(CooperativeStickyAssignor.class);
        }
    }

    /** {@code migration HOST:PORT FILE}: makes the file after each step. Who removes it has killed the coordinator. */
    static void migration(String bootstrap, String[] arguments) throws Exception {
        try (Admin admin = Admin.create(Checks.configs(bootstrap)); var producer = RoundTrip.producer(Checks.configs(bootstrap))) {
            var groups = new ConsumerGroups(bootstrap, admin, producer);
            groups.killOrder = Path.of(arguments[2]);
            groups.thereAndBack(CooperativeStickyAssignor.class);
        }
    }

    /** A consumer as applications have it: it commits by itself, also before it gives partitions up. */
    private final class Member extends Thread implements ConsumerRebalanceListener {
        private final KafkaConsumer<byte[], byte[]> consumer;
        private final boolean isClassic;
        private volatile boolean stopping;
        volatile int revoked;
        volatile Exception failure;

        Member(String pattern, Object... options) {
            var configs = Checks.configs(bootstrap, options);
            isClassic = configs.putIfAbsent("group.protocol", "consumer") != null;
            configs.putAll(Map.of("group.id", name, "auto.offset.reset", "earliest", "fetch.max.wait.ms", 100));
            configs.put("auto.commit.interval.ms", killOrder == null ? 5_000 : 300);
            consumer = RoundTrip.consumer(configs);
            if (pattern == null) {
                consumer.subscribe(List.of(name), this);
            } else {
                consumer.subscribe(new SubscriptionPattern(pattern), this);
            }
            start();
        }

        @Override
        public void run() {
            try (consumer) {
                while (!stopping || !commits()) {
                    for (var record : consumer.poll(Duration.ofMillis(100))) {
                        if (!read.add(record.partition() + "/" + record.offset())) {
                            wrongs.add("read twice: " + record.partition() + "/" + record.offset());
                        }
                    }
                }
            } catch (Exception error) {
                failure = error;
            }
        }

        /** A classic consumer cannot commit in a rebalance, and loses its partitions if it closes then: it polls on. */
        private boolean commits() {
            try {
                if (isClassic) {
                    consumer.commitSync();
                }
                return true;
            } catch (RebalanceInProgressException rebalancing) {
                return false;
            }
        }

        long count() {
            return owners.values().stream().filter(this::equals).count();
        }

        void leave() throws Exception {
            stopping = true;
            join();
            if (failure != null) {
                throw failure;
            }
            Checks.equal(wrongs, List.of(), "what went wrong");
        }

        void isRefused(Class<?> kind) throws Exception {
            join(60_000);
            Checks.check(kind.isInstance(failure), kind.getSimpleName() + " expected, not " + failure);
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            partitions.stream().filter(one -> owners.put(one, this) != null).forEach(one -> wrongs.add("two owners: " + one));
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            // A cooperative consumer reads on after the commit with which it begins a rebalance.
            if (isClassic) {
                consumer.commitSync();
            }
            revoked += partitions.size();
            partitions.forEach(one -> owners.remove(one, this));
        }

        @Override
        public void onPartitionsLost(Collection<TopicPartition> partitions) {
            partitions.stream().filter(one -> owners.remove(one, this)).forEach(one -> wrongs.add("lost: " + one));
        }
    }

    private ConsumerGroupDescription describe() throws Exception {
        return admin.describeConsumerGroups(List.of(name)).all().get().get(name);
    }

    /** Sends records until each member has so many partitions; then all of them are read, once. */
    private void settle(int each, List<Member> members) throws Exception {
        Checks.eventually(members.size() + " members have " + each + " partitions each", () -> {
            producer.send(new ProducerRecord<>(name, sent++ % 6, null, RoundTrip.bytes("record"))).get();
            return members.stream().allMatch(member -> member.count() == each) && describe().groupState() == GroupState.STABLE;
        });
        Checks.eventually("all is read", () -> read.size() == sent);
        Checks.equal(wrongs, List.of(), "what went wrong");
    }

    /** Each member reads on, and commits to the next coordinator. */
    private void outliveCoordinator() throws Exception {
        Files.createFile(killOrder);
        Checks.eventually("the coordinator is killed", () -> !Files.exists(killOrder));
        for (int partition = 0; partition < 6; partition++, sent++) {
            producer.send(new ProducerRecord<>(name, partition, null, RoundTrip.bytes("record"))).get();
        }
        Checks.eventually("all is committed", () -> admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get()
                .values().stream().mapToLong(committed -> committed.offset()).sum() == sent);
    }

    private void comeAndGo() throws Exception {
        Member first = new Member(null, "client.rack", "north");
        settle(6, List.of(first));
        Member second = new Member(null);
        settle(3, List.of(first, second));
        admin.createPartitions(Map.of(name, NewPartitions.increaseTo(8))).all().get();
        settle(4, List.of(first, second));
        second.leave();
        settle(8, List.of(first));
        Checks.equal(first.revoked, 3, "partitions that the first member ever gave up");
        Checks.equal(describe().members().iterator().next().rackId().orElse(""), "north", "its rack");
        new Member(null, "group.remote.assignor", "fair").isRefused(UnsupportedAssignorException.class);

        Tools tools = new Tools(bootstrap);
        Tools.contains(tools.ok(TOOL, "--describe", "--group", name, "--state"), "uniform");
        Tools.contains(tools.ok(TOOL, "--describe", "--group", name, "--members", "--verbose"), name + ":0,1,2,3,4,5,6,7");
        Tools.contains(tools.ok(TOOL, "--list", "--type", "consumer", "--state", "stable"), name);
        Tools.contains(tools.ok("GroupsCommand", "--list", "--group-type", "consumer"), name);
        Tools.contains(tools.ok("GroupsCommand", "--list", "--consumer"), name);
        Checks.check(!tools.ok("GroupsCommand", "--list", "--protocol", "share").contains(name), "it is no share group");
        Tools.contains(tools.ok(TOOL, "--describe", "--group", name), describe().members().iterator().next().consumerId());
        Tools.contains(tools.ok(TOOL, "--delete-offsets", "--group", name, "--topic", name), "actively subscribed");
        Tools.contains(tools.ok(TOOL, "--delete", "--group", name), "not empty");
        first.leave();
        tools.ok(TOOL, "--reset-offsets", "--group", name, "--topic", name, "--to-earliest", "--execute");
        var offsets = admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get();
        Checks.equal(offsets.get(new TopicPartition(name, 0)).offset(), 0L, "an offset that was reset");
        tools.hasLag(name, sent);
        Tools.contains(tools.ok(TOOL, "--delete-offsets", "--group", name, "--topic", name), "Successful");
        Checks.equal(admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get(), Map.of(), "offsets that were deleted");
        Tools.contains(tools.ok(TOOL, "--delete", "--group", name), "successful");
        Checks.check(!tools.ok("GroupsCommand", "--list").contains(name), "the group is gone");
        Checks.step("members come and go; kafka-consumer-groups, kafka-groups");
    }

    private void staticByPattern() throws Exception {
        String pattern = name + "(-more)?";
        Member one = new Member(pattern, "group.instance.id", "one");
        Member other = new Member(pattern);
        settle(3, List.of(one, other));
        admin.createTopics(List.of(new NewTopic(name + "-more", 2, Checks.REPLICAS), new NewTopic(name + "-else", 2, Checks.REPLICAS))).all().get();
        settle(4, List.of(one, other));
        new Member("(").isRefused(InvalidRegularExpression.class);
        new Member(pattern, "group.instance.id", "one").isRefused(UnreleasedInstanceIdException.class);
        int revoked = other.revoked;
        one.leave();
        one = new Member(pattern, "group.instance.id", "one");
        settle(4, List.of(one, other));
        Checks.equal(other.revoked, revoked, "what the other gave up while a static member restarted");
        one.leave();
        other.leave();
        Checks.step("a static member, a regular expression");
    }

    private void thereAndBack(Class<?> assignor) throws Exception {
        Object[] classic = {"group.protocol", "classic", "heartbeat.interval.ms", 300, "partition.assignment.strategy", assignor.getName()};
        List<Member> members = new ArrayList<>(List.of(new Member(null, classic), new Member(null, classic), new Member(null, classic)));
        settle(2, members);
        for (int step = 1; step <= 6; step++) {
            members.remove(0).leave();
            settle(3, members);
            members.add(step <= 3 ? new Member(null) : new Member(null, classic));
            settle(2, members);
            if (killOrder != null) {
                outliveCoordinator();
                settle(2, members);
            }
            long upgraded = describe().members().stream().filter(member -> member.upgraded().orElse(false)).count();
            Checks.equal((int) upgraded, Math.min(step, 6 - step), "members of the new protocol after step " + step);
            Checks.equal(describe().type(), step < 6 ? GroupType.CONSUMER : GroupType.CLASSIC, "the group's type");
        }
        for (Member member : members) {
            member.leave();
        }
        Checks.step("from classic with " + assignor.getSimpleName() + " and back: " + sent + " records, each read once");
    }
}
