// Connects with node-postgres and postgres.js. See run.sh for the argument and the output.

import { readFileSync } from "node:fs";

import pg from "pg";
import postgres from "postgres";

const QUERY = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";

/** @param {string} name */
const key = (name) => readFileSync(`${process.env.SECRET}/${name}`, "utf8");

const keys = () => ({
  host: key("host"),
  port: Number(key("port")),
  database: key("database"),
  user: key("username"),
  password: key("password"),
  ssl: { ca: key("ca.crt") },
});

/**
 * node-postgres verifies certificates even with `sslmode=require`, so NODE_EXTRA_CA_CERTS must name the CA.
 * @param {string} way
 */
async function withNodePostgres(way) {
  const options = way === "uri" ? { connectionString: key("uri") } : way === "keys" ? keys() : {};
  const client = new pg.Client(options);
  await client.connect();
  try {
    return (await client.query(QUERY)).rows[0].ssl;
  } finally {
    await client.end();
  }
}

/** @param {string} way */
async function withPostgresJs(way) {
  const sql = way === "uri" ? postgres(key("uri")) : way === "keys" ? postgres(keys()) : postgres();
  try {
    return (await sql.unsafe(QUERY))[0].ssl;
  } finally {
    await sql.end();
  }
}

const way = process.argv[2];
/** @type {[string, (way: string) => Promise<unknown>][]} */
const drivers = [
  ["node-postgres", withNodePostgres],
  ["postgres.js", withPostgresJs],
];
for (const [name, connect] of drivers) {
  const outcome = await connect(way).then(
    (ssl) => (ssl === true ? "ok" : "without TLS"),
    (error) => String(error).replace(/\s+/g, " "),
  );
  console.log([name, way, outcome].join("\t"));
}
