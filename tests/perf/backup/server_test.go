//go:build unix

package backup

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

// startOn is local.Start with a listener, which the public API does not accept. Virtual time cannot advance while a goroutine
// waits on a socket.
//
//go:linkname startOn github.com/spillway-mq/spillway/pkg/local.start
func startOn(ctx context.Context, o local.Options, listener net.Listener) (*local.Server, error)

// virtualServer is a server with default settings in virtual time. It can be restarted.
type virtualServer struct {
	t   *testing.T
	dir string
	// bucket is nil for a server without a backup.
	bucket *remoteBucket

	running *local.Server
	http    *http.Client
	client  *client.Client
}

func (s *virtualServer) start() {
	options, listener := local.Options{Dir: s.dir}, memnet.Listen()
	if s.bucket != nil {
		options.Backup.Bucket = s.bucket
	}
	var err error
	s.running, err = startOn(s.t.Context(), options, listener)
	must(s.t, err)
	s.http = &http.Client{Transport: &http.Transport{DialContext: listener.DialContext}}
	s.client, err = client.New(s.running.URL(), client.Options{HTTPClient: s.http})
	must(s.t, err)
	s.t.Cleanup(s.stop)
}

// stop waits until everything is shipped, however long that takes.
func (s *virtualServer) stop() {
	if running := s.running; running != nil {
		s.running = nil
		s.client.Close()
		s.http.CloseIdleConnections()
		must(s.t, running.Close(context.Background()))
	}
}

// crash replaces the folder and the bucket with copies from before the stop.
func (s *virtualServer) crash() {
	synctest.Wait()
	dir, bucket := memoryDir(s.t), newRemoteBucket(s.bucket.Clone(), s.bucket.bitsPerSecond)
	must(s.t, os.CopyFS(dir, os.DirFS(s.dir)))
	s.discard()
	s.dir, s.bucket = dir, bucket
}

func (s *virtualServer) discard() {
	s.stop()
	must(s.t, os.RemoveAll(s.dir))
}

func (s *virtualServer) lag() time.Duration {
	response, err := s.http.Get(s.running.URL() + "/metrics")
	must(s.t, err)
	metrics, err := io.ReadAll(response.Body)
	must(s.t, err)
	must(s.t, response.Body.Close())
	_, value, _ := strings.Cut(string(metrics), "\nspillway_backup_lag_seconds ")
	var seconds float64
	_, err = fmt.Sscan(value, &seconds)
	must(s.t, err)
	return time.Duration(seconds * float64(time.Second))
}

// awaitShipped returns how long it has waited.
func (s *virtualServer) awaitShipped() time.Duration {
	began := time.Now()
	for s.lag() > 0 {
		if time.Since(began) > time.Hour {
			s.t.Fatal("the backup does not catch up")
		}
		time.Sleep(time.Second)
	}
	return time.Since(began)
}

// idle lets time pass without clients. It reads the lag after each second with uploads.
func (s *virtualServer) idle(duration time.Duration) (uploaded int64, worstLag time.Duration) {
	before := s.bucket.uploaded.Load()
	for range duration / time.Second {
		time.Sleep(time.Second)
		if total := s.bucket.uploaded.Load() - before; total > uploaded {
			uploaded, worstLag = total, max(worstLag, s.lag())
		}
	}
	return uploaded, worstLag
}

func (s *virtualServer) countMessages() (n int) {
	for segment, err := range s.client.Segments(s.t.Context(), topic) {
		must(s.t, err)
		n += int(segment.NextOffset)
	}
	return n
}

// sizeOf returns the bytes of a file or directory in the data folder.
func (s *virtualServer) sizeOf(name string) (size int64) {
	synctest.Wait()
	must(s.t, filepath.Walk(filepath.Join(s.dir, name), func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			size += info.Size()
		}
		return err
	}))
	return size
}
