// The load generator of the fixed-rate scenarios of bench/compare.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.SplittableRandom;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Sends keyed records at a fixed rate while a consumer reads them. Latency counts from the time at which a record
 * was due, so a stall also counts for the records that it kept from being sent.
 *
 * <p>Each input line describes one run as tab-separated {@code name=value} pairs. The program prints {@code begin}
 * and {@code end} around the measured part, and then the result as JSON. One JVM serves all runs, so it stays warm.
 */
final class FixedRate {
    private static final int VALUE_BYTES = 1024;
    private static final long SECOND = 1_000_000_000L;
    /** A run fails if the consumer receives nothing for this long. */
    private static final long SILENCE_MAX = 120 * SECOND;

    private final Map<String, String> settings = new HashMap<>();
    private final int rate;
    private final int firstMeasured;
    private final long[] acknowledged;
    private final long[] delivered;
    private final AtomicReference<Exception> failure = new AtomicReference<>();
    private long start;
    private volatile boolean sending = true;

    private FixedRate(String line) {
        for (String pair : line.split("\t")) {
            String[] parts = pair.split("=", 2);
            settings.put(parts[0], parts[1]);
        }
        rate = number("rate");
        firstMeasured = rate * number("warmup");
        acknowledged = new long[firstMeasured + rate * number("seconds")];
        delivered = new long[acknowledged.length];
    }

    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            System.out.println(new FixedRate(line).run());
        }
    }

    private String run() throws Exception {
        String topic = settings.get("topic");
        List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
        for (int count = number("producers"); count > 0; count--) {
            var configs = configs(Map.of("acks", "all", "linger.ms", "1"));
            var producer = new KafkaProducer<>(configs, new ByteArraySerializer(), new ByteArraySerializer());
            producer.partitionsFor(topic);
            producers.add(producer);
        }
        try (var consumer = consumer(topic, Map.of("group.id", topic))) {
            consumer.seekToEnd(consumer.assignment());
            consumer.assignment().forEach(consumer::position);
            System.gc();
            start = System.nanoTime();
            var consuming = inBackground(() -> consume(consumer));
            send(producers, 0, firstMeasured);
            System.out.println("begin");
            var compiler = ManagementFactory.getCompilationMXBean();
            long compiledBefore = compiler.getTotalCompilationTime();
            var draining = inBackground(this::drain);
            send(producers, firstMeasured, acknowledged.length);
            sending = false;
            long compilingMs = compiler.getTotalCompilationTime() - compiledBefore;
            System.out.println("end");
            producers.forEach(KafkaProducer::close);
            if (failure.get() != null) {
                throw failure.get();
            }
            consuming.get();
            return "{\"acknowledged\":" + percentiles(acknowledged) + ",\"delivered\":" + percentiles(delivered)
                + ",\"compiling_ms\":" + compilingMs + ",\"backlog_megabytes_per_second\":" + draining.get() + "}";
        }
    }

    private void send(List<KafkaProducer<byte[], byte[]>> producers, int from, int to) {
        String topic = settings.get("topic");
        var random = new SplittableRandom(from);
        // The producer copies both arrays before send returns.
        var key = ByteBuffer.allocate(Long.BYTES);
        var value = ByteBuffer.allocate(VALUE_BYTES);
        random.nextBytes(value.array());
        for (int next = from; next < to; next++) {
            int sequence = next;
            while (age(sequence) < 0) {
                LockSupport.parkNanos(-age(sequence));
            }
            var record = new ProducerRecord<>(topic, key.putLong(0, random.nextLong()).array(), value.putInt(0, sequence).array());
            producers.get(sequence % producers.size()).send(record, (metadata, error) -> {
                acknowledged[sequence] = age(sequence);
                failure.compareAndSet(null, error);
            });
        }
    }

    private Void consume(KafkaConsumer<byte[], byte[]> consumer) {
        long heardAt = System.nanoTime();
        for (int missing = delivered.length; missing > 0; ) {
            var records = consumer.poll(Duration.ofMillis(100));
            for (var record : records) {
                int sequence = ByteBuffer.wrap(record.value()).getInt();
                if (delivered[sequence] != 0) {
                    throw new IllegalStateException("record " + sequence + " was delivered twice");
                }
                delivered[sequence] = age(sequence);
                missing--;
            }
            if (!records.isEmpty()) {
                heardAt = System.nanoTime();
            } else if (System.nanoTime() - heardAt > SILENCE_MAX) {
                throw new IllegalStateException(missing + " records were not delivered");
            }
        }
        return null;
    }

    /** Reads the backlog, if there is one, until it or the run ends. Returns the rate in MB/s. */
    private double drain() {
        if (!settings.containsKey("backlog")) {
            return 0;
        }
        try (var consumer = consumer(settings.get("backlog"), Map.of("auto.offset.reset", "earliest"))) {
            long left = consumer.endOffsets(consumer.assignment()).values().stream().mapToLong(Long::longValue).sum();
            long begun = System.nanoTime();
            long bytes = 0;
            while (sending && left > 0) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    bytes += record.serializedValueSize();
                    left--;
                }
            }
            return bytes * 1e3 / (System.nanoTime() - begun);
        }
    }

    /** Returns the nanoseconds since a record was due. */
    private long age(int sequence) {
        return System.nanoTime() - start - sequence * SECOND / rate;
    }

    private String percentiles(long[] latencies) {
        long[] sorted = Arrays.stream(latencies).skip(firstMeasured).sorted().toArray();
        return Arrays.toString(Arrays.stream(new double[] {0.5, 0.99, 0.999})
            .map(share -> sorted[(int) (share * sorted.length)] / 1e6).toArray());
    }

    private KafkaConsumer<byte[], byte[]> consumer(String topic, Map<String, String> own) {
        var consumer = new KafkaConsumer<>(configs(own), new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.assign(consumer.partitionsFor(topic).stream().map(info -> new TopicPartition(topic, info.partition())).toList());
        return consumer;
    }

    private Map<String, Object> configs(Map<String, String> own) {
        Map<String, Object> configs = new HashMap<>(own);
        configs.put("bootstrap.servers", settings.get("bootstrap"));
        // On loopback, the default buffer of 64 KiB drops packets of Kafka's responses, which stalls a consumer for 200 ms.
        configs.put("receive.buffer.bytes", "-1");
        if (settings.containsKey("ca")) {
            configs.putAll(Map.of("security.protocol", "SSL", "ssl.truststore.type", "PEM", "ssl.truststore.location", settings.get("ca")));
        }
        return configs;
    }

    private int number(String name) {
        return Integer.parseInt(settings.get(name));
    }

    private static <T> FutureTask<T> inBackground(Callable<T> work) {
        var task = new FutureTask<>(work);
        var thread = new Thread(task);
        thread.setDaemon(true);
        thread.start();
        return task;
    }
}
