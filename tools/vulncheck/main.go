// Vulncheck runs govulncheck on the module, with the vulnerability database at GOVULNDB or else Go's own. If the database
// is unreachable, it reports the check as not run and exits successfully, so that offline builds pass.
package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/tests/support/notrun"
)

const defaultDatabase = "https://vuln.go.dev"

// probeTimeout bounds the one request that decides whether to run at all.
const probeTimeout = 5 * time.Second

func main() {
	if err := run(context.Background(), cmp.Or(os.Getenv("GOVULNDB"), defaultDatabase), os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "vulncheck:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, database string, w io.Writer) error {
	// A copy of the database in a folder needs no network.
	if !strings.HasPrefix(database, "file:") {
		if err := probe(ctx, database+"/index/db.json"); err != nil {
			notrun.Report(w, "govulncheck", "its database is unreachable: "+err.Error())
			return nil //nolint:nilerr // an offline run does not fail; .ci/run --strict does
		}
	}
	if err := command(ctx, w, filepath.Join("tools", "install"), "govulncheck"); err != nil {
		return err
	}
	return command(ctx, w, filepath.Join(".tools", "bin", "govulncheck"), "-db", database, "./...")
}

// probe returns an error unless url responds with 200 within probeTimeout.
func probe(ctx context.Context, url string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s responded with %s", url, response.Status)
	}
	return nil
}

func command(ctx context.Context, w io.Writer, name string, args ...string) error {
	cmd := exec.CommandContext(ctx, name, args...) //nolint:gosec // the user's own GOVULNDB is one argument of a fixed program
	cmd.Stdout, cmd.Stderr = w, os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}
