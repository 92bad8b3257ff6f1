package postgres_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestDescribe(t *testing.T) {
	for url, want := range map[string]string{
		"postgres://app:secret@db.example/queue":                      "db.example:5432/queue",
		" postgresql://app:se%40cret@one:1,two:2/queue\r\n":           "one:1,two:2/queue",
		"postgres://app@[::1]:6432/queue?password=secret":             "[::1]:6432/queue",
		"host=db.example user=app password='se cret' dbname=queue":    "db.example:5432/queue",
		"postgres://app:secret@db.example/queue?sslmode=verify-wrong": "an invalid PostgreSQL URL",
	} {
		if got := postgres.Describe(url); got != want {
			t.Errorf("Describe(%q) = %q, want %q", url, got, want)
		}
	}
}

func TestMistypedURLDoesNotRevealThePassword(t *testing.T) {
	for _, separator := range []string{"@", "/", "?", "#", "%", ":", " ", "'", "`: ", ",", "=", "[", "\\"} {
		for _, start := range []string{"left", "1234"} {
			password := start + separator + "right"
			for _, url := range []string{
				"postgres://app:" + password + "@db.example/queue",
				"postgres://app:" + password + "@db.example:port/queue",
				"postgres://app:" + password + "@db.example/queue?sslmode=wrong",
				"host=db.example dbname=queue password=" + password,
				"host=db.example user= password=" + password,
			} {
				shown := postgres.Describe(url)
				if err := postgres.Validate(url); err != nil {
					shown += err.Error()
				}
				if strings.Contains(shown, start) || strings.Contains(shown, "right") {
					t.Errorf("%s is shown as %s", url, shown)
				}
			}
		}
	}
}

func TestInvalidURLIsExplained(t *testing.T) {
	for url, want := range map[string]string{
		"":                 "must look like postgres://",
		"db.example/queue": "must look like postgres://",
		"postgres://db.example/queue?sslmode=wrong":      "sslmode",
		"postgres://db.example/queue?pool_max_conns=ten": "pool_max_conns",
		"postgres://db.example/queue?pool_max_conns=0":   "pool_max_conns too small",
	} {
		if err := postgres.Validate(url); !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("Validate(%q) = %v, want an Invalid error with %q", url, err, want)
		}
	}
}
