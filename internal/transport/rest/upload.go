package rest

import (
	"bytes"
	"context"
	"io"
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
// Slow uploads share memoryBudget.slowUploads. Those that fit are left to finish, so slow clients always make progress.
// The others are rejected as soon as another request waits for their memory.
func (rw *responseWriter) readReserved(buf *bytes.Buffer, body io.Reader) error {
	if rw.memory.body.held == 0 {
		_, err := buf.ReadFrom(body)
		return err
	}
	u := &upload{body: body, start: time.Now()}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	watched := make(chan struct{})
	// The checks need their own goroutine, because the read blocks while the client sends nothing.
	firstCheck := time.AfterFunc(uploadCheckInterval, func() {
		defer close(watched)
		rw.watchUpload(ctx, u)
	})
	_, err := buf.ReadFrom(u)
	stop()
	if !firstCheck.Stop() {
		<-watched
	}
	if u.rejected.Load() {
		rw.Header().Set("Connection", "close") // the expired deadline has canceled the connection's context
		return rw.memory.throttled("too many large requests are being sent slowly at once")
	}
	return err
}

// watchUpload checks an upload until ctx ends.
func (rw *responseWriter) watchUpload(ctx context.Context, u *upload) {
	memory := &rw.memory
	share := min(memory.body.held, memory.slowUploads.size)
	checks := time.NewTicker(uploadCheckInterval)
	defer checks.Stop()
	for {
		switch {
		case !u.isSlow():
		case memory.slowUploads.acquire(ctx, share, 0, time.Time{}):
			<-ctx.Done()
			memory.slowUploads.release(share)
			return
		case memory.contended():
			u.rejected.Store(true)
			_ = rw.deadlines.connection.SetReadDeadline(time.Now()) // ends a blocked read
		}
		select {
		case <-ctx.Done():
			return
		case <-checks.C:
		}
	}
}

// upload is a request body whose progress another goroutine watches.
type upload struct {
	body     io.Reader
	start    time.Time
	received atomic.Int64
	rejected atomic.Bool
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
