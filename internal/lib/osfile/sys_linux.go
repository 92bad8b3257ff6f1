package osfile

import (
	"errors"
	"os"
	"syscall"
)

// syncData leaves out the timestamps, which saves a write on a journaling file system.
func syncData(f *os.File) error { return WithDescriptor(f, syscall.Fdatasync) }

// WithDescriptor makes a system call on f, which stays open meanwhile. It repeats a call that a signal has interrupted.
func WithDescriptor(f *os.File, call func(fd int) error) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var callErr error
	err = conn.Control(func(fd uintptr) {
		for {
			if callErr = call(int(fd)); !errors.Is(callErr, syscall.EINTR) {
				return
			}
		}
	})
	return errors.Join(err, callErr)
}
