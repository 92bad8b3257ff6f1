//go:build unix

package watchdog

import (
	"bufio"
	"errors"
	"io"
	"net"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A Guard reports in lines: the command's process group, and then one of these words.
const (
	reportComplete  = "complete"
	reportAbandoned = "abandoned"
)

// readerPollInterval is the time between two checks whether an incomplete pipe still has a reader.
const readerPollInterval = 200 * time.Millisecond

// Run is the watchdog process. It returns when the program that started it has ended, and no group or pipe is left.
func Run() error {
	// A service manager signals all processes at once, and the program may then take long to finish its commands.
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	conn, err := unixConn(os.Stdin)
	if err != nil {
		return err
	}
	var held sync.WaitGroup
	defer held.Wait()
	held.Go(func() { watchGroups(os.NewFile(groupsDescriptor, "groups")) })
	// The program waits for each confirmation, so it must see the connection end even while pipes are still held.
	defer func() { _ = errors.Join(conn.Close(), os.Stdin.Close()) }()
	for {
		pipe, reports, err := receive(conn)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		held.Go(func() { hold(pipe, reports) })
		if _, err := conn.Write([]byte{0}); err != nil {
			return err
		}
	}
}

// receive returns the descriptors of the next call of Client.Guard.
func receive(conn *net.UnixConn) (pipe int, reports *os.File, _ error) {
	const descriptors, descriptorBytes = 2, 4
	control := make([]byte, syscall.CmsgSpace(descriptors*descriptorBytes))
	_, n, _, _, err := conn.ReadMsgUnix(make([]byte, 1), control)
	if err != nil {
		return 0, nil, err
	}
	if messages, err := syscall.ParseSocketControlMessage(control[:n]); err == nil && len(messages) == 1 {
		if fds, err := syscall.ParseUnixRights(&messages[0]); err == nil && len(fds) == descriptors {
			return fds[0], os.NewFile(uintptr(fds[1]), "reports"), nil
		}
	}
	return 0, nil, errors.New("a request lacks its file descriptors")
}

// hold closes the write end of a pipe as soon as no reader can mistake a part of the content for all of it.
func hold(pipe int, reports *os.File) {
	defer func() { _ = errors.Join(syscall.Close(pipe), reports.Close()) }()
	group := 0
	for lines := bufio.NewScanner(reports); lines.Scan(); {
		switch lines.Text() {
		case reportComplete:
			return
		case reportAbandoned:
			group = 0
		default:
			group, _ = strconv.Atoi(lines.Text())
		}
	}
	if group > 1 { // the program has ended in the middle of the content
		_ = syscall.Kill(-group, syscall.SIGKILL)
	}
	for hasReader(pipe) {
		time.Sleep(readerPollInterval)
	}
}

// hasReader reports whether any process has the read end of a pipe. If none has, Linux sets POLLERR and macOS POLLHUP.
func hasReader(pipe int) bool {
	state := []unix.PollFd{{Fd: int32(pipe), Events: unix.POLLOUT}} // #nosec G115 -- a file descriptor
	_, err := unix.Poll(state, 0)
	return err != nil || state[0].Revents&(unix.POLLERR|unix.POLLHUP|unix.POLLNVAL) == 0
}
