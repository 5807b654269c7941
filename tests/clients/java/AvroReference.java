import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/**
 * Reads lines with a writer's and a reader's schema. Prints the writer's schema and the result of Avro's compatibility
 * check for each, or an empty line if Avro rejects the pair.
 */
public final class AvroReference {
    public static void main(String[] arguments) throws Exception {
        StringBuilder output = new StringBuilder();
        for (String line : new String(System.in.readAllBytes(), UTF_8).split("\n")) {
            output.append(compare(line.split("\t"))).append('\n');
        }
        System.out.write(output.toString().getBytes(UTF_8));
        System.out.flush();
    }

    private static String compare(String[] pair) {
        try {
            Schema writer = new Schema.Parser().parse(pair[0]);
            Schema reader = new Schema.Parser().parse(pair[1]);
            return writer + "\t" + SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType();
        } catch (RuntimeException invalid) {
            return "";
        }
    }
}
