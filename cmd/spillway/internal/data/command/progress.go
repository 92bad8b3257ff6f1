package command

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The variables that a command gets for a job of a job queue.
const (
	// EnvJob has the job's reference.
	EnvJob = "SPILLWAY_JOB"
	// EnvProgressFile names the file to which the command writes its progress.
	EnvProgressFile = "SPILLWAY_PROGRESS_FILE"
	// envProgress has the last progress of an earlier attempt.
	envProgress = "SPILLWAY_PROGRESS"
)

const (
	// A worker's SDK limits the rate of its requests. A trigger stores each value that it reads.
	workerProgressInterval  = 200 * time.Millisecond
	triggerProgressInterval = time.Second
	// maxProgressFileBytes leaves room for white space.
	maxProgressFileBytes = 16 * queue.MaxProgressBytes
)

// job is a job of a job queue, for which a command runs.
type job struct {
	reference  client.JobReference
	checkpoint string
	// report is called with each new value in the progress file, which is read at this interval. An error repeats the call.
	report   func(value json.RawMessage) error
	interval time.Duration
}

// runJob is run for a command that can see the stop of its worker, and report progress. j is nil outside a job queue.
func (c *Command) runJob(
	ctx context.Context, j *job, stopping <-chan struct{}, env []string, input io.Reader, stdout io.Writer, maskStderr bool,
) (reason string, _ error) {
	var stoppingPath, progressPath string // without a temporary folder, "spillway job progress" sends a request itself
	if dir, err := c.createTempDir(); err == nil {
		defer c.removeTempDir(dir)
		stoppingPath = filepath.Join(dir.Path, "stopping")
		defer announceStop(stopping, stoppingPath)()
		if j != nil {
			progressPath = filepath.Join(dir.Path, "progress")
			defer j.relayProgress(progressPath, c.Stderr)()
		}
	}
	// Empty values are set too, because inherited ones would belong to another job.
	env = append(env, envStoppingFile+"="+stoppingPath)
	if j != nil {
		reference, _ := json.Marshal(j.reference) // strings always encode
		env = append(env, EnvJob+"="+string(reference), EnvProgressFile+"="+progressPath, envProgress+"="+j.checkpoint)
	}
	return c.run(ctx, env, input, stdout, runOptions{maskStderr: maskStderr, endGroup: j != nil})
}

// relayProgress reports the content of a file whenever that has changed, and for the last time in stop.
func (j *job) relayProgress(path string, warnings io.Writer) (stop func()) {
	var reported json.RawMessage
	relay := func() error {
		value, err := readProgress(path)
		if err != nil || value == nil || bytes.Equal(value, reported) {
			return err
		}
		if err = j.report(value); err == nil {
			reported = value
		}
		return err
	}
	stopping, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-time.After(j.interval):
				_ = relay() // the command may be in the middle of a write
			case <-stopping:
				return
			}
		}
	}()
	return func() {
		close(stopping)
		<-stopped
		if err := relay(); err != nil {
			_, _ = fmt.Fprintln(warnings, "spillway: the last progress of a command was not stored:", err)
		}
	}
}

// readProgress returns nil if the file is missing or empty.
func readProgress(path string) (json.RawMessage, error) {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() { // a named pipe would block
		return nil, nil // most commands report nothing
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close() //nolint:errcheck // it was only read
	text, err := io.ReadAll(io.LimitReader(file, maxProgressFileBytes))
	if err != nil || len(bytes.TrimSpace(text)) == 0 {
		return nil, err
	}
	return client.EncodeProgress(json.RawMessage(text))
}
