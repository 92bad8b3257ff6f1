// Package command runs a shell command for each message.
//
// Invariants: the exit code alone says whether a message is done, whatever the command leaves running; a
// command is not reached by signals that are meant for this program, and ends with it only if it is told to.
package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Command runs a shell command for each message: body on standard input, the rest in SPILLWAY_*
// variables.
type Command struct {
	// Shell is how a line is run, as in ["sh", "-c"].
	Shell []string
	Line  string
	// Topic and Subscription are told to the command.
	Topic, Subscription string
	// Environ is what the command inherits.
	Environ        []string
	Stdout, Stderr io.Writer

	mu      sync.Mutex // guards what follows
	running map[*os.Process]struct{}
	over    bool // no other is to start
}

const (
	// killDelay is how long a command whose claim is lost may take to end by itself.
	killDelay = 2 * time.Second
	// lastWords is how long the end of standard error is waited for where something else holds it open, failedWords the
	// same for a command that failed, whose reason it has.
	lastWords   = 100 * time.Millisecond
	failedWords = time.Second
)

// Handle runs the command for m. Its error is the last line of the command's standard error, if there is one.
func (c *Command) Handle(ctx context.Context, m *client.Received, body io.Reader) error {
	last, err := c.run(ctx, append(source(c.Topic, c.Subscription), variables(m, m.Headers())...), body, c.Stdout)
	if last != "" {
		return fmt.Errorf("%w: %s", err, last)
	}
	return err
}

// run also returns the last line on standard error, of a command that has failed by itself.
func (c *Command) run(ctx context.Context, env []string, stdin io.Reader, stdout io.Writer) (last string, _ error) {
	cmd := exec.CommandContext(ctx, c.Shell[0], slices.Concat(c.Shell[1:], []string{c.Line})...) // #nosec G204 -- what the user asked for
	cmd.Stdin, cmd.Stdout, cmd.Env = stdin, stdout, slices.Concat(c.Environ, env)
	separate(cmd)
	cmd.Cancel = func() error { return terminate(cmd.Process) }
	cmd.WaitDelay = killDelay
	// A pipe of our own: exec's would be waited for until all that the command has started is gone.
	r, w, err := os.Pipe()
	if err != nil {
		return "", err
	}
	cmd.Stderr = w
	err = c.start(cmd)
	_ = w.Close()
	tail := &tailWriter{out: c.Stderr}
	said := make(chan struct{})
	go func() {
		defer close(said)
		_, _ = io.Copy(tail, r)
		_ = r.Close()
	}()
	if err == nil {
		err = cmd.Wait()
		c.ended(cmd.Process)
	}
	limit := lastWords
	if err != nil {
		limit = failedWords
	}
	select {
	case <-said:
	case <-time.After(limit):
	}
	switch cause := context.Cause(ctx); {
	case err == nil || errors.Is(err, exec.ErrWaitDelay): // which is told of success alone
		return "", nil
	case cause != nil:
		return "", cause
	}
	return tail.lastLine(), err
}

func (c *Command) start(cmd *exec.Cmd) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.over {
		return context.Canceled
	}
	err := cmd.Start()
	if err == nil {
		if c.running == nil {
			c.running = make(map[*os.Process]struct{})
		}
		c.running[cmd.Process] = struct{}{}
	}
	return err
}

func (c *Command) ended(p *os.Process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.running, p)
}

// Terminate tells all commands that run to end. It does not wait for them, and no other is started.
func (c *Command) Terminate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.over = true
	for p := range c.running {
		_ = terminate(p)
	}
}

func source(topic, subscription string) []string {
	return []string{"SPILLWAY_TOPIC=" + topic, "SPILLWAY_SUBSCRIPTION=" + subscription}
}

func variables(m *client.Received, headers map[string]string) []string {
	encoded, err := json.Marshal(headers)
	if err != nil || headers == nil {
		encoded = []byte("{}")
	}
	out := []string{
		"SPILLWAY_ID=" + m.ID.String(),
		"SPILLWAY_KEY=" + strings.ReplaceAll(string(m.Key), "\x00", ""),
		"SPILLWAY_ATTEMPT=" + strconv.FormatUint(uint64(m.Attempt), 10),
		"SPILLWAY_CREATED_AT=" + queue.MillisOf(m.Created).String(),
		"SPILLWAY_SIZE=" + strconv.FormatInt(m.Size, 10),
		"SPILLWAY_HEADERS=" + string(encoded),
	}
	for name, value := range headers {
		out = append(out, "SPILLWAY_HEADER_"+variableName(name)+"="+strings.ReplaceAll(value, "\x00", ""))
	}
	return out
}

// variableName makes a header's name one of a shell variable.
func variableName(header string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z':
			return r - 'a' + 'A'
		case r >= 'A' && r <= 'Z', r >= '0' && r <= '9':
			return r
		}
		return '_'
	}, header)
}

// tailWriter passes everything on and remembers the end: the best reason there is for a failure. A command need not
// fail because nobody reads what it says.
type tailWriter struct {
	out io.Writer

	mu   sync.Mutex // guards tail
	tail []byte
}

const tailBytes = 512

// Write implements io.Writer.
func (t *tailWriter) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tail = append(t.tail, p...)
	if over := len(t.tail) - tailBytes; over > 0 {
		t.tail = append(t.tail[:0], t.tail[over:]...)
	}
	_, _ = t.out.Write(p)
	return len(p), nil
}

func (t *tailWriter) lastLine() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	text := strings.TrimSpace(string(t.tail))
	return text[strings.LastIndexByte(text, '\n')+1:]
}
