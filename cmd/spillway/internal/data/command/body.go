package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/spool"
	"github.com/spillway-mq/spillway/internal/lib/tempbody"
	"github.com/spillway-mq/spillway/internal/lib/tracecontext"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Handle runs the command for m, with body on its standard input. If the command fails, the error includes the reason
// from its standard error.
func (c *Command) Handle(ctx context.Context, m *client.Received, body io.Reader) error {
	return c.handle(ctx, m, body)
}

// HandleFile is Handle with the body in a verified temporary file, whose path is in SPILLWAY_BODY_FILE. The file is
// removed when the command has exited.
func (c *Command) HandleFile(ctx context.Context, m *client.Received) error {
	dir, err := c.createTempDir()
	switch {
	case errors.Is(err, context.Canceled):
		return err
	case err != nil:
		return tempbody.Diagnose(err, m.Size)
	}
	defer c.removeTempDir(dir)
	path := filepath.Join(dir.Path, "body")
	if err := m.Save(ctx, path); tempbody.IsAbout(err, dir.Path) {
		return tempbody.Diagnose(err, m.Size)
	} else if err != nil {
		return FetchError(err)
	}
	return c.handle(ctx, m, strings.NewReader(""), "SPILLWAY_BODY_FILE="+path)
}

// HandleURL is Handle with a presigned URL of the body in SPILLWAY_BODY_URL. If the body has none, the command does not
// run, and the error wraps client.ErrNoURL.
func (c *Command) HandleURL(ctx context.Context, m *client.Received) error {
	url, err := m.URL(ctx)
	if err != nil {
		return err
	}
	return c.handle(ctx, m, strings.NewReader(""), "SPILLWAY_BODY_URL="+url)
}

func (c *Command) handle(ctx context.Context, m *client.Received, stdin io.Reader, bodyEnv ...string) error {
	headers := m.Headers()
	trace := tracecontext.Parse(headers[tracecontext.HeaderParent], headers[tracecontext.HeaderState])
	env := slices.Concat(sourceEnv(m.Topic, m.Subscription), messageEnv(m, headers), traceEnv(trace), bodyEnv)
	var j *job
	if m.InJobQueue() {
		j = &job{
			reference: client.JobReference{Topic: m.Topic, Subscription: m.Subscription, Receipt: m.Receipt.String()}, checkpoint: string(m.LastProgress()),
			report: func(value json.RawMessage) error { return m.Progress(value) }, interval: workerProgressInterval,
		}
	}
	if !c.Result {
		return withReason(c.runJob(ctx, j, m.Stopping(), env, stdin, c.Stdout, false))
	}
	output := NewResultBuffer()
	defer output.Close()
	err := withReason(c.runJob(ctx, j, m.Stopping(), env, stdin, output, false))
	switch {
	case output.Err() != nil: // the command may have ignored the broken pipe, or died of it
		return &client.ResultError{Err: output.Err()}
	case err != nil:
		return err
	}
	content := output.Content()
	return m.SetResultReader(ctx, content, content.Size(), nil)
}

// NewResultBuffer returns a buffer for a result of unknown length.
func NewResultBuffer() *spool.Buffer {
	return &spool.Buffer{MemoryLimit: queue.DefaultMaxMessageBytes, Limit: queue.MaxUploadBytes}
}

func withReason(reason string, err error) error {
	if reason != "" {
		return fmt.Errorf("%w: %s", err, reason)
	}
	return err
}

// createTempDir creates a directory that only this user can read, and that Terminate removes.
func (c *Command) createTempDir() (*tempbody.Reservation, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.terminated {
		return nil, context.Canceled
	}
	dir, err := c.tempNames.Reserve()
	if err != nil {
		return nil, err
	}
	if err := os.Mkdir(dir.Path, 0o700); err != nil {
		_ = dir.Remove()
		return nil, err
	}
	c.tempDirs = append(c.tempDirs, dir)
	return dir, nil
}

func (c *Command) removeTempDir(dir *tempbody.Reservation) {
	if err := dir.Remove(); err != nil { // the command has done its work, so its message must not fail
		_, _ = fmt.Fprintln(c.Stderr, "spillway: a temporary file remains:", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tempDirs = slices.DeleteFunc(c.tempDirs, func(d *tempbody.Reservation) bool { return d == dir })
}
