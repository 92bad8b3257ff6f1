package jobqueues

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/synclog"
)

// serveFloor serves the least that a round trip of one caller needs from any HTTP server: three requests and two durable writes.
// /submit stores a job. /claim stores the result of the previous job, if it has one, and waits for the next job. /wait waits for the result.
func serveFloor(store func(context.Context, []byte) error) server {
	jobs, results := make(chan []byte, 1), make(chan []byte, 1)
	handler := func(in chan<- []byte, out <-chan []byte) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			body, err := io.ReadAll(r.Body)
			if err == nil && len(body) > 0 {
				err = store(r.Context(), body)
			}
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
			if len(body) > 0 {
				in <- body
			}
			if out != nil {
				select {
				case response := <-out:
					_, _ = w.Write(response)
				case <-r.Context().Done():
				}
			}
		}
	}
	mux := http.NewServeMux()
	mux.Handle("/submit", handler(jobs, nil))
	mux.Handle("/claim", handler(results, jobs))
	mux.Handle("/wait", handler(nil, results))
	s := httptest.NewServer(mux)
	return server{url: s.URL, stop: s.Close}
}

func startFloorOnFile(_ context.Context, o peer.StartOptions) (server, error) {
	log, err := synclog.NewRing(filepath.Join(o.Dir, "log"))
	if err != nil {
		return server{}, err
	}
	return serveFloor(func(_ context.Context, body []byte) error { return log.Write(body) }), nil
}

func startFloorOnPostgres(ctx context.Context, o peer.StartOptions) (server, error) {
	db, err := startPostgres(ctx, o)
	if err != nil {
		return server{}, err
	}
	pool, err := pgxpool.New(ctx, db.url)
	if err != nil {
		db.stop()
		return server{}, err
	}
	s := serveFloor(func(ctx context.Context, body []byte) error {
		_, err := pool.Exec(ctx, `INSERT INTO log VALUES ($1)`, body)
		return err
	})
	stop := func() {
		s.stop()
		pool.Close()
		db.stop()
	}
	if _, err := pool.Exec(ctx, `CREATE TABLE log (body bytea)`); err != nil {
		stop()
		return server{}, err
	}
	return server{url: s.url, stop: stop}, nil
}
