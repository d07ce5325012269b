// Command drivers connects with pgx and lib/pq, or writes through their pools or with timeouts.
// See run.sh for the usage.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/jackc/pgx/v5"
	_ "github.com/lib/pq"
)

const query = "select ssl from pg_stat_ssl where pid = pg_backend_pid()"

func main() {
	way := os.Args[1]
	if way == "timeouts" {
		if err := writeWithTimeouts(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if way == "pool" {
		uri, err := address("uri")
		if err == nil {
			err = writeOnPools(uri)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	address, err := address(way)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	for _, driver := range []struct {
		name    string
		connect func(string) (bool, error)
	}{{"pgx", withPgx}, {"lib/pq", withPq}} {
		outcome := "ok"
		if encrypted, err := driver.connect(address); err != nil {
			outcome = strings.Join(strings.Fields(err.Error()), " ")
		} else if !encrypted {
			outcome = "without TLS"
		}
		fmt.Printf("%s\t%s\t%s\n", driver.name, way, outcome)
	}
}

func withPgx(address string) (encrypted bool, err error) {
	ctx := context.Background()
	connection, err := pgx.Connect(ctx, address)
	if err != nil {
		return false, err
	}
	defer connection.Close(ctx)
	err = connection.QueryRow(ctx, query).Scan(&encrypted)
	return encrypted, err
}

func withPq(address string) (encrypted bool, err error) {
	database, err := sql.Open("postgres", address)
	if err != nil {
		return false, err
	}
	defer database.Close()
	err = database.QueryRow(query).Scan(&encrypted)
	return encrypted, err
}

// address returns a URI, keyword/value pairs, or an empty string, which makes drivers read the environment.
func address(way string) (string, error) {
	secret := os.Getenv("SECRET")
	switch way {
	case "uri":
		uri, err := os.ReadFile(filepath.Join(secret, "uri"))
		return string(uri), err
	case "keys":
		words := []string{"sslmode=verify-full", "sslrootcert=" + quoted(filepath.Join(secret, "ca.crt"))}
		for keyword, key := range map[string]string{
			"host": "host", "port": "port", "dbname": "database", "user": "username", "password": "password",
		} {
			value, err := os.ReadFile(filepath.Join(secret, key))
			if err != nil {
				return "", err
			}
			words = append(words, keyword+"="+quoted(string(value)))
		}
		return strings.Join(words, " "), nil
	default:
		return "", nil
	}
}

func quoted(value string) string {
	return "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(value) + "'"
}
