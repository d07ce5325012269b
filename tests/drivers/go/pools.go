package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/lib/pq"
)

const (
	writers    = 4
	afterwards = 50
	bound      = 180 * time.Second
	// Inserts a pool's name and a request's key, and returns the server's address.
	statement = "with written as (insert into pool_writes values ($1, $2) on conflict do nothing)" +
		" select host(inet_server_addr())"
)

type write func(ctx context.Context, request string) (server string, err error)

// writeOnPools writes through pgxpool and database/sql while the primary changes.
func writeOnPools(uri string) error {
	ctx, cancel := context.WithTimeout(context.Background(), bound)
	defer cancel()
	pool, err := pgxpool.New(ctx, uri)
	if err != nil {
		return err
	}
	defer pool.Close()
	database, err := sql.Open("postgres", uri)
	if err != nil {
		return err
	}
	defer database.Close()
	var pools sync.WaitGroup
	for name, write := range map[string]write{
		"pgxpool": func(ctx context.Context, request string) (server string, err error) {
			err = pool.QueryRow(ctx, statement, "pgxpool", request).Scan(&server)
			return server, err
		},
		"database/sql": func(ctx context.Context, request string) (server string, err error) {
			err = database.QueryRowContext(ctx, statement, "database/sql", request).Scan(&server)
			return server, err
		},
	} {
		pools.Add(1)
		go func() {
			defer pools.Done()
			fmt.Printf("%s\tpool\t%s\n", name, writeOn(ctx, name, write))
		}()
	}
	pools.Wait()
	return nil
}

// writeOn runs several writers until each has written to a second server, and returns the outcome.
func writeOn(ctx context.Context, name string, write write) string {
	var (
		all     sync.WaitGroup
		lock    sync.Mutex
		total   int
		longest time.Duration
		failure error
	)
	for number := range writers {
		all.Add(1)
		go func() {
			defer all.Done()
			written, pause, err := writeUntilAnother(ctx, name, number, write)
			lock.Lock()
			defer lock.Unlock()
			total += written
			longest = max(longest, pause)
			failure = errors.Join(failure, err)
		}()
	}
	all.Wait()
	if failure != nil {
		return strings.Join(strings.Fields(failure.Error()), " ")
	}
	return fmt.Sprintf("ok\t%d\t%d", total, longest.Milliseconds())
}

func writeUntilAnother(
	ctx context.Context, name string, number int, write write,
) (written int, longest time.Duration, err error) {
	var first string
	for after := 0; after < afterwards; {
		began := time.Now()
		server, err := write(ctx, fmt.Sprintf("%d-%d", number, written))
		for err != nil {
			if os.Getenv("WITHOUT_RETRIES") != "" || !isRetried(err) || ctx.Err() != nil {
				return written, longest, err
			}
			time.Sleep(100 * time.Millisecond)
			server, err = write(ctx, fmt.Sprintf("%d-%d", number, written))
		}
		if first == "" {
			first = server
			fmt.Printf("%s\tfirst\tok\n", name)
		}
		if server != first {
			after++
		}
		written++
		longest = max(longest, time.Since(began))
	}
	return written, longest, nil
}

// isRetried reports whether docs/connect.md advises retrying this error on another connection.
func isRetried(err error) bool {
	var code string
	var fromPgx *pgconn.PgError
	var fromPq *pq.Error
	switch {
	case errors.As(err, &fromPgx):
		code = fromPgx.Code
	case errors.As(err, &fromPq):
		code = string(fromPq.Code)
	default:
		return true
	}
	return strings.HasPrefix(code, "08") ||
		slices.Contains([]string{"25006", "28000", "57P01", "57P02", "57P03"}, code)
}
