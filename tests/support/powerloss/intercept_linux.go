package powerloss

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

const childEnv = "SPILLWAY_POWERLOSS_CHILD"

// Simulator receives the syncs of the process. None of them reaches the real disk.
type Simulator struct {
	t *testing.T
	// mu guards disk and its state.
	mu   sync.Mutex
	disk *disk // nil between recordings
}

// Run runs the body of a top-level test in a child process, because a seccomp filter cannot be removed.
func Run(t *testing.T, body func(*Simulator)) {
	t.Helper()
	if os.Getenv(childEnv) == t.Name() {
		listener, err := interceptSyncs()
		if err != nil {
			t.Fatalf("install a seccomp filter with user notification (needs Linux 5.7): %v", err)
		}
		s := &Simulator{t: t}
		go s.serve(listener)
		body(s)
		return
	}
	//nolint:gosec // the test binary runs itself
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.timeout=9m", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), childEnv+"="+t.Name())
	out, err := cmd.CombinedOutput()
	t.Logf("output of the child process:\n%s", out)
	if err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name())) {
		t.Fatalf("the child process did not pass: %v", err)
	}
}

// interceptSyncs makes the syncs of all threads wait for a response on the returned descriptor.
func interceptSyncs() (listener uintptr, _ error) {
	runtime.LockOSThread() // no_new_privs is an attribute of the thread
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // loads the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
	listener, errno := syscallWith(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, &program)
	if errno != 0 {
		return 0, errno
	}
	return listener, nil
}

// notification is the kernel's struct seccomp_notif.
type notification struct {
	id   uint64
	_    [24]byte
	args [6]uint64
}

// response is the kernel's struct seccomp_notif_resp, for a call that returns 0.
type response struct {
	id uint64
	_  [16]byte
}

// serve handles syncs until the process exits.
func (s *Simulator) serve(listener uintptr) {
	for {
		var n notification
		_, errno := syscallWith(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, &n)
		if errno == 0 {
			s.handleSync(int(n.args[0]))
			for errno = unix.EINTR; errno == unix.EINTR; {
				_, errno = syscallWith(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, &response{id: n.id})
			}
		}
		// ENOENT means that a signal has interrupted the sync, which the kernel then restarts.
		if errno != 0 && errno != unix.EINTR && errno != unix.ENOENT {
			panic(fmt.Sprint("handle seccomp notification: ", errno))
		}
	}
}

func (s *Simulator) handleSync(fd int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.disk == nil {
		return
	}
	if err := s.disk.sync(fd); err != nil {
		s.t.Errorf("record sync: %v", err)
	}
}

func syscallWith[T any](number, a, b uintptr, arg *T) (uintptr, unix.Errno) {
	result, _, errno := unix.Syscall(number, a, b, uintptr(unsafe.Pointer(arg))) //nolint:gosec // x/sys has no wrappers for seccomp
	return result, errno
}
