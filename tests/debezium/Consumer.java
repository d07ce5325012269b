import io.debezium.embedded.Connect;
import io.debezium.engine.DebeziumEngine;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Properties;
import org.apache.kafka.connect.data.Struct;
import org.apache.kafka.connect.source.SourceRecord;

/**
 * Runs Debezium for as long as the file connector.properties exists. Prints "r ID" for a row of the snapshot,
 * "c ID" for an inserted one, and "failed MESSAGE" before it restarts a connector that has given up.
 */
final class Consumer {
    private Consumer() {}

    public static void main(String[] arguments) throws Exception {
        var file = Path.of("connector.properties");
        var properties = new Properties();
        try (var reader = Files.newBufferedReader(file)) {
            properties.load(reader);
        }
        properties.setProperty("name", "consumer");
        properties.setProperty("offset.storage.file.filename", "offsets");
        Thread worker = null;
        while (Files.exists(file)) {
            if (worker == null || !worker.isAlive()) {
                worker = new Thread(DebeziumEngine.create(Connect.class)
                        .using(properties)
                        .using((success, message, error) -> System.out.println("failed " + message))
                        .notifying(event -> print(event.value()))
                        .build());
                worker.start();
            }
            Thread.sleep(1000);
        }
        Runtime.getRuntime().halt(0);
    }

    private static void print(SourceRecord record) {
        if (record.value() instanceof Struct change && change.schema().field("after") != null) {
            System.out.println(change.get("op") + " " + change.getStruct("after").get("id"));
        }
    }
}
