package jobfeatures

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"strings"
)

// commandLine starts a command for each call.
type commandLine struct {
	*request
	program string
}

// run returns the command's CPU time in seconds.
func (c commandLine) run(ctx context.Context, in []byte, out io.Writer, args ...string) (float64, error) {
	cmd := exec.CommandContext(ctx, c.program, append(args, "--endpoint", c.URL)...) // #nosec G204 -- the program under test
	cmd.Env = append(cmd.Environ(), "PROGRAM="+c.program, "RESULT="+c.File, "PROGRESS="+strconv.Quote(c.Progress))
	var log bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(in), out, &log
	if err := cmd.Run(); err != nil {
		return 0, fmt.Errorf("spillway %s: %w: %s", strings.Join(args, " "), err, &log)
	}
	return (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds(), nil
}

func (c commandLine) submit(ctx context.Context, body []byte) (string, error) {
	args := []string{"job", "submit", c.Queue}
	if c.Transfer {
		args = append(args, c.File)
	}
	var id strings.Builder
	_, err := c.run(ctx, body, &id, args...)
	return strings.TrimSpace(id.String()), err
}

func (c commandLine) status(ctx context.Context, id string) (string, error) {
	return c.state(ctx, "status", id)
}

func (c commandLine) cancel(ctx context.Context, id string) (string, error) {
	return c.state(ctx, "cancel", id)
}

func (c commandLine) state(ctx context.Context, command, id string) (string, error) {
	var out bytes.Buffer
	if _, err := c.run(ctx, nil, &out, "job", command, c.Queue, id, "--output", "json"); err != nil {
		return "", err
	}
	var job response
	err := json.Unmarshal(out.Bytes(), &job)
	return job.State, err
}

func (c commandLine) result(ctx context.Context, id string) (string, error) {
	return c.save(func(out io.Writer) error {
		_, err := c.run(ctx, nil, out, "job", "result", c.Queue, id)
		return err
	})
}

func (c commandLine) work(ctx context.Context, _ []byte) error {
	handler := strings.Repeat(`"$PROGRAM" job progress "$PROGRESS" && `, c.Reports) + `cat "$RESULT"`
	_, err := c.run(ctx, nil, nil, "job-queue", "work", c.Queue, "--max", strconv.Itoa(c.Count), "--exec", handler)
	return err
}
