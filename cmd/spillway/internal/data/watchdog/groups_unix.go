//go:build unix

package watchdog

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"syscall"
	"time"
)

// groupState is what the watchdog must do with a process group if the program ends. The program reports each change
// in a line with the group's ID and its new state. It awaits no answer, so a command costs two writes to a pipe.
type groupState int

const (
	groupFinished   groupState = iota // nothing
	groupRunning                      // SIGTERM, and later SIGKILL
	groupTerminated                   // only SIGKILL, because a second SIGTERM would interrupt its cleanup
)

const (
	// groupsDescriptor is the watchdog's end of the pipe for these lines.
	groupsDescriptor = 3
	// killDelay is the time between SIGTERM and SIGKILL.
	killDelay = 2 * time.Second
	// exitPollInterval is the time between two checks whether a group still exists.
	exitPollInterval = 20 * time.Millisecond
)

// groups has the state of each unfinished process group.
type groups map[int]groupState

func (g groups) set(group int, state groupState) {
	if state == groupFinished {
		delete(g, group)
	} else {
		g[group] = state
	}
}

// Prepare starts the watchdog unless it runs, so that Watch can follow the start of a command without delay.
// If it cannot be started, commands run without it.
func (c *Client) Prepare() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn == nil {
		_ = c.restart()
	}
}

// Watch makes the watchdog end a process group if this program ends before it has called Forget.
func (c *Client) Watch(group int) { c.report(group, groupRunning) }

// Terminated says that a watched group has got SIGTERM.
func (c *Client) Terminated(group int) { c.report(group, groupTerminated) }

// Forget lets the remaining processes of a group outlive this program.
func (c *Client) Forget(group int) { c.report(group, groupFinished) }

func (c *Client) report(group int, state groupState) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.groups.set(group, state)
	if c.conn != nil && writeState(c.states, group, state) != nil {
		_ = c.restart()
	}
}

func writeState(w io.Writer, group int, state groupState) error {
	_, err := fmt.Fprintln(w, group, int(state))
	return err
}

// watchGroups reads states until the program has ended, and then ends the groups that are unfinished.
func watchGroups(states io.Reader) {
	left := make(groups)
	for lines := bufio.NewScanner(states); lines.Scan(); {
		var group, state int
		if _, err := fmt.Sscan(lines.Text(), &group, &state); err == nil && group > 1 {
			left.set(group, groupState(state))
		}
	}
	for group, state := range left {
		if state == groupRunning {
			_ = syscall.Kill(-group, syscall.SIGTERM)
		}
	}
	// A group is dropped as soon as it is gone, because its ID may be used again.
	for deadline := time.Now().Add(killDelay); len(left) > 0 && time.Now().Before(deadline); {
		time.Sleep(exitPollInterval)
		maps.DeleteFunc(left, func(group int, _ groupState) bool { return syscall.Kill(-group, 0) != nil })
	}
	for group := range left {
		_ = syscall.Kill(-group, syscall.SIGKILL)
	}
}
