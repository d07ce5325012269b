# Connects with DBD::Pg. See run.sh for the argument and the output.

use v5.36;
use DBI;

sub secret ($name) {
    open my $file, '<', "$ENV{SECRET}/$name" or die "$name: $!";
    local $/;
    return scalar <$file>;
}

sub login ($way) {
    return ('dbi:Pg:' . secret('libpq-uri'), '', '') if $way eq 'uri';
    return ('dbi:Pg:', '', '') if $way eq 'environment';
    my $source = sprintf 'dbi:Pg:host=%s;port=%s;dbname=%s;sslmode=verify-full;sslrootcert=%s/ca.crt',
        secret('host'), secret('port'), secret('database'), $ENV{SECRET};
    return ($source, secret('username'), secret('password'));
}

my ($way) = @ARGV;
my $outcome = eval {
    my $connection = DBI->connect(login($way), { RaiseError => 1, PrintError => 0 });
    my ($ssl) = $connection->selectrow_array('select ssl from pg_stat_ssl where pid = pg_backend_pid()');
    $ssl ? 'ok' : 'without TLS';
} // $@ =~ s/\s+/ /gr;
say join "\t", 'DBD::Pg', $way, $outcome;
