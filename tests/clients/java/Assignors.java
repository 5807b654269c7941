import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.File;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.coordinator.group.api.assignor.PartitionAssignor;
import org.apache.kafka.coordinator.group.api.assignor.SubscribedTopicDescriber;
import org.apache.kafka.coordinator.group.api.assignor.SubscriptionType;
import org.apache.kafka.coordinator.group.assignor.RangeAssignor;
import org.apache.kafka.coordinator.group.assignor.SimpleAssignor;
import org.apache.kafka.coordinator.group.assignor.UniformAssignor;
import org.apache.kafka.coordinator.group.modern.Assignment;
import org.apache.kafka.coordinator.group.modern.GroupSpecImpl;
import org.apache.kafka.coordinator.group.modern.MemberSubscriptionAndAssignmentImpl;
import org.apache.kafka.coordinator.group.streams.assignor.MemberMetadataAndStateImpl;
import org.apache.kafka.coordinator.group.streams.assignor.StickyTaskAssignor;
import org.apache.kafka.coordinator.group.api.streams.assignor.TopologyDescriber;

/** {@code assignors FILE}: replaces the cases in a file of JSON by what the assignors of Kafka's broker make of them. */
final class Assignors {
    private Assignors() {
    }

    /** Topics are numbers; a slot is a topic and a partition. */
    record Member(List<Integer> topics, List<int[]> had) {
    }

    /** Each topic has so many partitions. To the assignor "sticky" it is a subtopology, and each member a process. */
    record Case(String assignor, int[] counts, List<Member> members) implements SubscribedTopicDescriber, TopologyDescriber {
        public int numPartitions(Uuid topic) {
            return counts[(int) topic.getLeastSignificantBits()];
        }

        public Set<String> racksForPartition(Uuid topic, int partition) {
            return Set.of();
        }

        public List<String> subtopologies() {
            return IntStream.range(0, counts.length).mapToObj(String::valueOf).toList();
        }

        public int maxNumInputPartitions(String subtopology) {
            return counts[Integer.parseInt(subtopology)];
        }

        public boolean isStateful(String subtopology) {
            return true;
        }
    }

    static void run(String file, String[] arguments) throws Exception {
        ObjectMapper json = new ObjectMapper();
        List<Object> results = new ArrayList<>();
        for (Case one : json.readValue(new File(file), Case[].class)) {
            results.add(switch (one.assignor) {
                case "range" -> partitions(new RangeAssignor(), one);
                case "uniform" -> partitions(new UniformAssignor(), one);
                case "simple" -> partitions(new SimpleAssignor(), one);
                default -> tasks(one);
            });
        }
        json.writeValue(new File(file), results);
    }

    private static Object partitions(PartitionAssignor assignor, Case one) {
        Function<Integer, Uuid> id = topic -> new Uuid(1, topic);
        Map<String, MemberSubscriptionAndAssignmentImpl> members = new TreeMap<>();
        Map<Uuid, Map<Integer, String>> owners = new HashMap<>();
        for (Member member : one.members) {
            String name = "member-" + (100 + members.size());
            member.had.forEach(slot -> owners.computeIfAbsent(id.apply(slot[0]), topic -> new HashMap<>()).put(slot[1], name));
            Set<Uuid> topics = member.topics.stream().map(id).collect(Collectors.toSet());
            members.put(name, new MemberSubscriptionAndAssignmentImpl(Optional.empty(), Optional.empty(), topics, new Assignment(byTopic(member, id))));
        }
        boolean alike = one.members.stream().map(Member::topics).distinct().count() == 1;
        var given = assignor.assign(new GroupSpecImpl(members, alike ? SubscriptionType.HOMOGENEOUS : SubscriptionType.HETEROGENEOUS, owners), one).members();
        return members.keySet().stream().map(name -> slots(given.get(name).partitions(), topic -> (int) topic.getLeastSignificantBits())).toList();
    }

    private static Object tasks(Case one) {
        Map<String, MemberMetadataAndStateImpl> members = new TreeMap<>();
        for (Member member : one.members) {
            String name = "member-" + (100 + members.size());
            members.put(name, new MemberMetadataAndStateImpl(
                    Optional.empty(), Optional.empty(), name, Map.of(), byTopic(member, String::valueOf), Map.of(), Map.of(), Map.of(), Map.of()));
        }
        var given = new StickyTaskAssignor().assign(new org.apache.kafka.coordinator.group.streams.assignor.GroupSpecImpl(members, org.apache.kafka.coordinator.group.streams.assignor.AssignmentConfigsImpl.DEFAULT), one).members();
        return members.keySet().stream().map(name -> slots(given.get(name).activeTasks(), Integer::parseInt)).toList();
    }

    private static <K> Map<K, Set<Integer>> byTopic(Member member, Function<Integer, K> key) {
        Map<K, Set<Integer>> had = new HashMap<>();
        member.had.forEach(slot -> had.computeIfAbsent(key.apply(slot[0]), topic -> new HashSet<>()).add(slot[1]));
        return had;
    }

    private static <K> List<int[]> slots(Map<K, Set<Integer>> given, Function<K, Integer> number) {
        List<int[]> slots = new ArrayList<>();
        given.forEach((topic, partitions) -> partitions.forEach(partition -> slots.add(new int[]{number.apply(topic), partition})));
        return slots;
    }
}
