package jobqueues

import (
	"context"
	"path/filepath"

	"github.com/spillway-mq/spillway/bench/internal/driver"
	"github.com/spillway-mq/spillway/tests/support/sdkworker"
)

// A driver gets its settings in WORKER_SETTINGS, and its role as an argument. As "send", it reads a load from each line of its
// input, applies it, and prints a report. As "work", it handles jobs until it is killed. It returns the result of an awaited job,
// and appends a line to the journal for each other success. All times are in seconds.
type (
	// load makes each caller send one job after another, and at least one. A load without callers only gets a report.
	load struct {
		Callers int     `json:"callers"`
		Seconds float64 `json:"seconds"`
		// Awaited makes each call wait for its job's result, and check it.
		Awaited bool `json:"awaited"`
	}
	report struct {
		// Calls are in the order in which they ended.
		Calls []call `json:"calls"`
		// Unfinished is the system's own count of the jobs that are not acknowledged.
		Unfinished int    `json:"unfinished"`
		Version    string `json:"version"`
	}
	// call is a successful send or round trip. Its times count from the start of the load.
	call struct {
		Begin float64 `json:"begin"`
		End   float64 `json:"end"`
		// Lost means that the result was found after a timeout, and its notification never came.
		Lost bool `json:"lost"`
	}
	// handled is a line of the journal. The jobs that are not awaited are numbered from 0.
	handled struct {
		ID  int     `json:"id"`
		End float64 `json:"end"`
	}
)

// BuildDrivers type-checks and compiles the TypeScript drivers in dir. tools is the folder of tools/peers. All paths are absolute.
func BuildDrivers(ctx context.Context, checkout sdkworker.Checkout, tools, dir string) (*driver.Programs, error) {
	programs := driver.NewPrograms(checkout, "bench/internal/jobqueues/drivers", dir)
	programs.UsePython("with_celery.py", filepath.Join(tools, "celery"))
	err := programs.BuildTypeScript(ctx, filepath.Join(tools, "bullmq"), "driver.ts", "with_bullmq.ts", "with_floor.ts", "with_spillway.ts")
	return programs, err
}
