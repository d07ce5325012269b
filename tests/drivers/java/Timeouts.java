import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Map;
import org.postgresql.util.PSQLException;

/** Writes with a query timeout, at which pgjdbc sends a cancel request. See run.sh for the output. */
public final class Timeouts {
    private static final int TIMEOUT_SECONDS = 1;
    private static final int PAUSE_MILLIS = 100;
    private static final int ATTEMPTS = 6000;
    private static final String OUTCOME_UNKNOWN = "08007";

    private final String writer;
    private final String uri;
    private int number;

    private Timeouts(String writer, String uri) {
        this.writer = writer;
        this.uri = uri;
    }

    public static void main(String[] arguments) throws IOException {
        for (var route : Map.of("direct", "jdbc-uri", "proxy", "proxy-jdbc-uri").entrySet()) {
            String uri = Files.readString(Path.of(System.getenv("SECRET"), route.getValue()));
            new Thread(new Timeouts("pgjdbc statement " + route.getKey(), uri)::writeOn).start();
        }
    }

    /** Connects again after each failure. */
    private void writeOn() {
        while (hasNextAttempt()) {
            try (Connection connection = DriverManager.getConnection(uri)) {
                boolean isUsable = true;
                while (isUsable && hasNextAttempt()) {
                    isUsable = write(connection);
                }
            } catch (SQLException error) {
                System.err.println(writer + " has no connection: " + error.getSQLState());
            }
        }
    }

    private boolean hasNextAttempt() {
        try {
            Thread.sleep(PAUSE_MILLIS);
        } catch (InterruptedException interrupted) {
            return false;
        }
        return ++number <= ATTEMPTS;
    }

    /** Returns whether the write was acknowledged. */
    private boolean write(Connection connection) {
        long began = System.nanoTime();
        String outcome = "ok";
        String text = "";
        try (var statement = connection.prepareStatement("insert into timed_writes values (?, ?)")) {
            statement.setQueryTimeout(TIMEOUT_SECONDS);
            statement.setString(1, writer);
            statement.setInt(2, number);
            statement.executeUpdate();
        } catch (SQLException error) {
            outcome = isRefusal(error) ? "error" : "unknown";
            text = error.toString().replaceAll("\\s+", " ");
        }
        long millis = (System.nanoTime() - began) / 1_000_000;
        // One call keeps the lines of several writers apart.
        System.out.print(writer + "\t" + number + "\t" + outcome + "\t" + millis + "\t" + text + "\n");
        return outcome.equals("ok");
    }

    private static boolean isRefusal(SQLException error) {
        return error instanceof PSQLException answer
                && answer.getServerErrorMessage() != null
                && "ERROR".equals(answer.getServerErrorMessage().getSeverity())
                && !OUTCOME_UNKNOWN.equals(error.getSQLState());
    }
}
