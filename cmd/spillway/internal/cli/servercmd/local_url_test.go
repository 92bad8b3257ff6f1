package servercmd

import (
	"io"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
)

func TestHealthFindsTheContainersServer(t *testing.T) {
	for name, c := range map[string]struct{ commandLine, want string }{
		"the image's default": {"/usr/local/bin/spillway serve", "http://127.0.0.1:8080"},
		"a flag":              {"/usr/local/bin/spillway serve --test-mode --listen 0.0.0.0:4566", "http://127.0.0.1:4566"},
		"behind an init":      {"/sbin/docker-init -- /usr/local/bin/spillway serve --listen=[::]:9324", "http://127.0.0.1:9324"},
		"TLS and a token":     {"spillway --token-file t serve --tls-cert c --tls-key k --listen 10.0.0.7:443", "https://10.0.0.7:443"},
		"a missing file":      {"spillway serve --config missing.yaml", "http://127.0.0.1:8080"},
		"another program":     {"/usr/bin/other serve --listen :1", "http://127.0.0.1:8080"},
		"not on Linux":        {"", "http://127.0.0.1:8080"},
	} {
		t.Run(name, func(t *testing.T) {
			env := &app.Env{Stderr: io.Discard, LookupEnv: func(name string) (string, bool) {
				value, ok := map[string]string{"SPILLWAY_LISTEN": ":8080"}[name]
				return value, ok
			}}
			got, err := LocalServerURL(env, ServeArguments(strings.ReplaceAll(c.commandLine+" ", " ", "\x00")))
			if got != c.want || err != nil {
				t.Errorf("got %s, %v, want %s", got, err, c.want)
			}
		})
	}
}
