// Package driver runs a program that calls a system under test. The program reads a request from each line of its input, and
// prints a reply. Both are JSON.
package driver

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"

	"github.com/spillway-mq/spillway/tests/support/sdkworker"
)

// Driver is a running program.
type Driver struct {
	cmd      *exec.Cmd
	logPath  string
	requests *json.Encoder
	replies  *json.Decoder
}

// Start runs a program until ctx ends, with its errors in the file logPath.
func Start(ctx context.Context, program sdkworker.Worker, settings map[string]any, logPath string, args ...string) (*Driver, error) {
	cmd, err := program.Command(ctx, settings, args...)
	if err != nil {
		return nil, err
	}
	log, err := os.Create(logPath)
	if err != nil {
		return nil, err
	}
	defer func() { _ = log.Close() }()
	cmd.Stderr = log
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &Driver{cmd, logPath, json.NewEncoder(input), json.NewDecoder(output)}, cmd.Start()
}

// Call sends a request, and waits for its reply.
func (d *Driver) Call(request, reply any) error {
	err := d.requests.Encode(request)
	if err == nil {
		err = d.replies.Decode(reply)
	}
	if err != nil {
		log, _ := os.ReadFile(d.logPath) // it only explains the error
		return fmt.Errorf("the driver has failed: %w; its log ends: %s", err, log[max(0, len(log)-2000):])
	}
	return nil
}

// Pid returns the ID of the program's process.
func (d *Driver) Pid() int { return d.cmd.Process.Pid }

// Stop kills the program.
func (d *Driver) Stop() {
	_ = d.cmd.Process.Kill()
	_ = d.cmd.Wait()
}
