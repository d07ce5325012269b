// Writes through the pools of node-postgres and postgres.js while the primary changes. See run.sh.

import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";

import pg from "pg";
import postgres from "postgres";

const WRITERS = 4;
const AFTERWARDS = 50;
const BOUND = 180_000;
const RETRIED = ["25006", "28000", "57P01", "57P02", "57P03"];

// Inserts a pool's name and a request's key, and returns the server's address.
const WRITE =
  "with written as (insert into pool_writes values ($1, $2) on conflict do nothing)" +
  " select host(inet_server_addr()) as server";

/** @typedef {(request: string) => Promise<string>} Write */

/**
 * Whether docs/connect.md advises retrying this error on another connection.
 * @param {any} error
 */
const isRetried = (error) => {
  const fromServer = error instanceof pg.DatabaseError || error instanceof postgres.PostgresError;
  return !fromServer || RETRIED.includes(String(error.code)) || String(error.code).startsWith("08");
};

/**
 * Runs several writers until each has written to a second server, and returns the outcome.
 * @param {string} name
 * @param {Write} write
 */
async function writeOn(name, write) {
  const deadline = Date.now() + BOUND;
  /** @param {number} number */
  const writer = async (number) => {
    let first = "";
    let [written, afterwards, longest] = [0, 0, 0];
    while (afterwards < AFTERWARDS) {
      const began = Date.now();
      let server = "";
      while (!server) {
        try {
          server = await write(`${number}-${written}`);
        } catch (error) {
          if (process.env.WITHOUT_RETRIES || !isRetried(error) || Date.now() > deadline) throw error;
          await setTimeout(100);
        }
      }
      if (!first) {
        first = server;
        console.log([name, "first", "ok"].join("\t"));
      }
      if (Date.now() > deadline) throw new Error("no other server came");
      written += 1;
      afterwards += Number(server !== first);
      longest = Math.max(longest, Date.now() - began);
    }
    return { written, longest };
  };
  const ended = await Promise.all(Array.from({ length: WRITERS }, (_, number) => writer(number)));
  const written = ended.reduce((sum, writer) => sum + writer.written, 0);
  return ["ok", written, Math.max(...ended.map((writer) => writer.longest))].join("\t");
}

const uri = readFileSync(`${process.env.SECRET}/uri`, "utf8");
const pool = new pg.Pool({ connectionString: uri });
pool.on("error", (error) => console.warn("an idle connection ended:", error.message));
const sql = postgres(uri, { backoff: () => 0.1 });

/** @type {[string, Write][]} */
const pools = [
  ["node-postgres", async (request) => (await pool.query(WRITE, ["node-postgres", request])).rows[0].server],
  ["postgres.js", async (request) => (await sql.unsafe(WRITE, ["postgres.js", request]))[0].server],
];
await Promise.all(
  pools.map(async ([name, write]) => {
    const outcome = await writeOn(name, write).catch((error) => String(error).replace(/\s+/g, " "));
    console.log([name, "pool", outcome].join("\t"));
  }),
);
await Promise.all([pool.end(), sql.end()]);
