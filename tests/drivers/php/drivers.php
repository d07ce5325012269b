<?php
// Connects with PDO. See run.sh for the argument and the output.

function secret(string $name): string
{
    return file_get_contents(getenv('SECRET') . "/$name");
}

$way = $argv[1];
// PDO takes no URI.
if ($way === 'uri') {
    exit;
}
try {
    $pdo = $way === 'environment' ? new PDO('pgsql:') : new PDO(
        sprintf(
            'pgsql:host=%s;port=%s;dbname=%s;sslmode=verify-full;sslrootcert=%s/ca.crt',
            secret('host'),
            secret('port'),
            secret('database'),
            getenv('SECRET'),
        ),
        secret('username'),
        secret('password'),
    );
    $ssl = $pdo->query('select ssl from pg_stat_ssl where pid = pg_backend_pid()')->fetchColumn();
    $outcome = $ssl === true ? 'ok' : 'without TLS';
} catch (PDOException $error) {
    $outcome = preg_replace('/\s+/', ' ', $error->getMessage());
}
echo "PDO\t$way\t$outcome\n";
