package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
)

const (
	timeout     = time.Second
	pause       = 100 * time.Millisecond
	attempts    = 6000
	unresolved  = "08007"
	timedInsert = "insert into timed_writes values ($1, $2)"
)

type timedWrite func(ctx context.Context, connection *pgx.Conn, writer string, number int) error

// writeWithTimeouts gives each write a context with a timeout. By default pgx then closes the connection.
// With the other handler, it sends a cancel request and waits for the server's answer.
func writeWithTimeouts() error {
	var all sync.WaitGroup
	for route, key := range map[string]string{"direct": "uri", "proxy": "proxy-uri"} {
		uri, err := os.ReadFile(filepath.Join(os.Getenv("SECRET"), key))
		if err != nil {
			return err
		}
		closing, err := pgx.ParseConfig(string(uri))
		if err != nil {
			return err
		}
		cancelling := closing.Copy()
		cancelling.BuildContextWatcherHandler = func(connection *pgconn.PgConn) ctxwatch.Handler {
			return &pgconn.CancelRequestContextWatcherHandler{Conn: connection, DeadlineDelay: time.Minute}
		}
		all.Go(func() { writeTimed("pgx deadline "+route, closing, byStatement) })
		all.Go(func() { writeTimed("pgx statement "+route, cancelling, byStatement) })
		all.Go(func() { writeTimed("pgx commit "+route, cancelling, byCommit) })
	}
	all.Wait()
	return nil
}

func byStatement(ctx context.Context, connection *pgx.Conn, writer string, number int) error {
	_, err := connection.Exec(ctx, timedInsert, writer, number)
	return err
}

func byCommit(ctx context.Context, connection *pgx.Conn, writer string, number int) error {
	return pgx.BeginFunc(ctx, connection, func(transaction pgx.Tx) error {
		_, err := transaction.Exec(ctx, timedInsert, writer, number)
		return err
	})
}

// writeTimed connects again after each failure.
func writeTimed(writer string, config *pgx.ConnConfig, write timedWrite) {
	var connection *pgx.Conn
	for number := 1; number <= attempts; number++ {
		time.Sleep(pause)
		if connection == nil {
			opened, err := pgx.ConnectConfig(context.Background(), config)
			if err != nil {
				continue
			}
			connection = opened
		}
		began := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		err := write(ctx, connection, writer, number)
		outcome, text := belief(err)
		fmt.Printf("%s\t%d\t%s\t%d\t%s\n", writer, number, outcome, time.Since(began).Milliseconds(), text)
		if err != nil {
			// The connection is given up, whatever its end reports.
			_ = connection.Close(ctx)
			connection = nil
		}
		cancel()
	}
}

// belief returns what the application believes of a write, and the error on one line.
func belief(err error) (outcome, text string) {
	if err == nil {
		return "ok", ""
	}
	text = strings.Join(strings.Fields(err.Error()), " ")
	var answer *pgconn.PgError
	if errors.As(err, &answer) && answer.SeverityUnlocalized == "ERROR" && answer.Code != unresolved {
		return "error", text
	}
	return "unknown", text
}
