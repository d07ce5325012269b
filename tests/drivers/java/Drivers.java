import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Properties;

/** Connects with pgjdbc, directly and through HikariCP. See run.sh for the argument and the output. */
public final class Drivers {
    private static final String QUERY = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";
    private static final Path SECRET = Path.of(System.getenv("SECRET"));

    private interface Driver {
        boolean isEncrypted(String way) throws IOException, SQLException;
    }

    private Drivers() {}

    public static void main(String[] arguments) {
        String way = arguments[0];
        if (way.equals("environment")) {
            // pgjdbc does not read libpq's variables.
            return;
        }
        report("pgjdbc", way, Drivers::withDriverManager);
        report("HikariCP", way, Drivers::withHikari);
    }

    private static void report(String name, String way, Driver driver) {
        String outcome;
        try {
            outcome = driver.isEncrypted(way) ? "ok" : "without TLS";
        } catch (IOException | SQLException | RuntimeException error) {
            outcome = error.toString().replaceAll("\\s+", " ");
        }
        System.out.println(String.join("\t", name, way, outcome));
    }

    private static boolean withDriverManager(String way) throws IOException, SQLException {
        if (way.equals("uri")) {
            try (Connection connection = DriverManager.getConnection(key("jdbc-uri"))) {
                return ask(connection);
            }
        }
        Properties properties = verified();
        properties.setProperty("user", key("username"));
        properties.setProperty("password", key("password"));
        try (Connection connection = DriverManager.getConnection(address(), properties)) {
            return ask(connection);
        }
    }

    private static boolean withHikari(String way) throws IOException, SQLException {
        HikariConfig config = new HikariConfig();
        if (way.equals("uri")) {
            config.setJdbcUrl(key("jdbc-uri"));
        } else {
            config.setJdbcUrl(address());
            config.setUsername(key("username"));
            config.setPassword(key("password"));
            config.setDataSourceProperties(verified());
        }
        try (HikariDataSource pool = new HikariDataSource(config);
                Connection connection = pool.getConnection()) {
            return ask(connection);
        }
    }

    private static boolean ask(Connection connection) throws SQLException {
        try (var statement = connection.createStatement();
                var rows = statement.executeQuery(QUERY)) {
            return rows.next() && rows.getBoolean(1);
        }
    }

    private static String address() throws IOException {
        return "jdbc:postgresql://" + key("host") + ":" + key("port") + "/" + key("database");
    }

    private static Properties verified() {
        Properties properties = new Properties();
        properties.setProperty("sslmode", "verify-full");
        properties.setProperty("sslrootcert", SECRET.resolve("ca.crt").toString());
        return properties;
    }

    private static String key(String name) throws IOException {
        return Files.readString(SECRET.resolve(name));
    }
}
