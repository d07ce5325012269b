# The shortest times that Patroni accepts, and an immediate failover when PostgreSQL dies.
ttl: 20
loop_wait: 1
retry_timeout: 3
primary_start_timeout: 0
