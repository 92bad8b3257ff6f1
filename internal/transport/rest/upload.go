package rest

import (
	"bytes"
	"context"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// An upload is slow if it averages less than slowUploadBytesPerSecond. It is checked every uploadCheckInterval, which
	// is well below memoryWait, so that a waiting request gets the memory of a rejected upload in time.
	slowUploadBytesPerSecond = 1 << 20
	uploadCheckInterval      = 2 * time.Second
)

// readReserved reads a body for which memory may have been reserved.
//
// Slow uploads share bodyPool.slowUploads. Those that fit are left to finish, so slow clients always make progress.
// The others are rejected as soon as another request waits for their memory.
func (rw *responseWriter) readReserved(buf *bytes.Buffer, body io.Reader) error {
	if rw.memory.body.held == 0 {
		_, err := buf.ReadFrom(body)
		return err
	}
	u := &upload{body: body, start: time.Now()}
	// The checks run on a timer, because the read blocks while the client sends nothing.
	u.mu.Lock()
	u.check = time.AfterFunc(uploadCheckInterval, func() { rw.checkUpload(u) })
	u.mu.Unlock()

	_, err := buf.ReadFrom(u)

	u.mu.Lock()
	defer u.mu.Unlock()
	u.check.Stop()
	u.check = nil
	if u.slowBytes > 0 {
		rw.memory.pool.slowUploads.release(u.slowBytes)
	}
	if u.rejected.Load() {
		rw.Header().Set("Connection", "close") // the expired deadline has canceled the connection's context
		return rw.memory.throttled("too many requests are being sent slowly at once")
	}
	return err
}

// checkUpload lets a slow upload finish, rejects it, or schedules the next check.
func (rw *responseWriter) checkUpload(u *upload) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.check == nil {
		return
	}
	if u.isSlow() {
		slowUploads := rw.memory.pool.slowUploads
		share := min(rw.memory.body.held, slowUploads.size)
		if ok := slowUploads.acquire(context.Background(), nil, share, 0, time.Time{}); ok {
			u.slowBytes = share
			return
		}
		if rw.memory.contended() {
			u.rejected.Store(true)
			_ = rw.deadlines.connection.SetReadDeadline(time.Now()) // ends a blocked read
		}
	}
	u.check.Reset(uploadCheckInterval)
}

// upload is a request body whose progress another goroutine watches.
type upload struct {
	body     io.Reader
	start    time.Time
	received atomic.Int64
	rejected atomic.Bool

	mu sync.Mutex // guards the fields below, and keeps a check from using the request after the read
	// check runs checkUpload. It is nil once the read has ended.
	check *time.Timer
	// slowBytes is what the upload holds of bodyPool.slowUploads.
	slowBytes int64
}

// Read implements io.Reader.
func (u *upload) Read(p []byte) (int, error) {
	if u.rejected.Load() {
		return 0, io.ErrUnexpectedEOF
	}
	n, err := u.body.Read(p)
	u.received.Add(int64(n))
	return n, err
}

func (u *upload) isSlow() bool {
	return float64(u.received.Load()) < slowUploadBytesPerSecond*time.Since(u.start).Seconds()
}
