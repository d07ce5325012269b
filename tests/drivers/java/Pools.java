import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** Writes through a HikariCP pool while the primary changes. See run.sh for the output. */
public final class Pools {
    private static final int WRITERS = 4;
    private static final int AFTERWARDS = 50;
    private static final Duration BOUND = Duration.ofSeconds(180);
    private static final Set<String> RETRIED = Set.of("25006", "28000", "57P01", "57P02", "57P03");
    private static final boolean WITHOUT_RETRIES = System.getenv("WITHOUT_RETRIES") != null;

    /** Inserts a pool's name and a request's key, and returns the server's address. */
    private static final String WRITE =
            "with written as (insert into pool_writes values (?, ?) on conflict do nothing)"
                    + " select host(inet_server_addr())";

    private record Ended(int written, long longest) {}

    private Pools() {}

    public static void main(String[] arguments) throws IOException, InterruptedException {
        HikariConfig config = new HikariConfig();
        config.setJdbcUrl(Files.readString(Path.of(System.getenv("SECRET"), "jdbc-uri")));
        config.setInitializationFailTimeout(60_000);
        var executor = Executors.newFixedThreadPool(WRITERS);
        String outcome;
        try (HikariDataSource pool = new HikariDataSource(config)) {
            var writers = new ArrayList<Callable<Ended>>();
            for (int number = 0; number < WRITERS; number++) {
                int writer = number;
                writers.add(() -> writeUntilAnother(pool, writer));
            }
            int written = 0;
            long longest = 0;
            for (Future<Ended> writer : executor.invokeAll(writers)) {
                written += writer.get().written();
                longest = Math.max(longest, writer.get().longest());
            }
            outcome = "ok\t" + written + "\t" + longest;
        } catch (ExecutionException error) {
            outcome = error.getCause().toString().replaceAll("\\s+", " ");
        } finally {
            executor.shutdown();
        }
        System.out.println("HikariCP\tpool\t" + outcome);
    }

    /** Writes until a second server has acknowledged AFTERWARDS writes. */
    private static Ended writeUntilAnother(HikariDataSource pool, int number)
            throws SQLException, InterruptedException {
        long deadline = System.nanoTime() + BOUND.toNanos();
        String first = null;
        int written = 0;
        long longest = 0;
        for (int after = 0; after < AFTERWARDS; ) {
            long began = System.nanoTime();
            String server = null;
            while (server == null) {
                try {
                    server = write(pool, number + "-" + written);
                } catch (SQLException error) {
                    if (WITHOUT_RETRIES || !isRetried(error) || System.nanoTime() > deadline) {
                        throw error;
                    }
                    Thread.sleep(100);
                }
            }
            if (first == null) {
                first = server;
                System.out.println("HikariCP\tfirst\tok");
            }
            if (System.nanoTime() > deadline) {
                throw new SQLException("no other server came");
            }
            written++;
            after += server.equals(first) ? 0 : 1;
            longest = Math.max(longest, (System.nanoTime() - began) / 1_000_000);
        }
        return new Ended(written, longest);
    }

    private static String write(HikariDataSource pool, String request) throws SQLException {
        try (var connection = pool.getConnection();
                var statement = connection.prepareStatement(WRITE)) {
            statement.setString(1, "HikariCP");
            statement.setString(2, request);
            try (var rows = statement.executeQuery()) {
                rows.next();
                return rows.getString(1);
            }
        }
    }

    /** Whether docs/connect.md advises retrying this error on another connection. */
    private static boolean isRetried(SQLException error) {
        String code = error.getSQLState();
        return code == null || code.startsWith("08") || RETRIED.contains(code);
    }
}
