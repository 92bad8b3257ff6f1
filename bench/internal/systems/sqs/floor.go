package sqs

import (
	"bytes"
	"context"
	"crypto/md5" //nolint:gosec // SQS's checksum
	"crypto/rand"
	"crypto/rsa"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/process"
	"github.com/spillway-mq/spillway/bench/internal/synclog"
)

const floorAddress = "address"

// floor measures the minimum cost of any such server: net/http, the checksums, and a shared sync before each response.
// It validates nothing, has no claims, and supports only this benchmark's requests.
type floor struct {
	// queues are indexed by the digit that ends their names.
	queues  [10]chan *floorMessage
	log     *synclog.Log
	buffers sync.Pool

	// The first subscribed queues receive what is published, in envelopes that key signs or else raw.
	subscribed atomic.Int32
	envelopes  atomic.Bool
	key        *rsa.PrivateKey
}

// floorMessage is a body, and the same body escaped for a JSON string.
type floorMessage struct{ body, escaped []byte }

func startFloor(dial func(string, *http.Client) api) func(context.Context, peer.StartOptions) (peer.Server, error) {
	return func(ctx context.Context, o peer.StartOptions) (peer.Server, error) {
		p, port, err := startSelf(ctx, o, "floor")
		if err != nil {
			return nil, err
		}
		return serve(ctx, p, port, "this commit", dial)
	}
}

// startSelf starts a subcommand of this program that listens at the address in the file floorAddress.
func startSelf(ctx context.Context, o peer.StartOptions, command string) (_ *process.Process, port int, _ error) {
	program, executableErr := os.Executable()
	ports, err := process.Configure(ctx, filepath.Join(o.Dir, floorAddress), 1, func(ports []int) string { return fmt.Sprint("127.0.0.1:", ports[0]) })
	if err := errors.Join(executableErr, err); err != nil {
		return nil, 0, err
	}
	p, err := process.Start(process.Options{Name: command, Dir: o.Dir, Path: program, Args: []string{command, "--dir", o.Dir}})
	return p, ports[0], err
}

// ServeFloor runs the server of the peer "floor" until ctx ends.
func ServeFloor(ctx context.Context, dir string) error {
	address, err := os.ReadFile(filepath.Join(dir, floorAddress))
	if err != nil {
		return err
	}
	log, err := synclog.Open(dir)
	if err != nil {
		return err
	}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return err
	}
	f := &floor{log: log, key: key, buffers: sync.Pool{New: func() any { return new(bytes.Buffer) }}}
	for i := range f.queues {
		f.queues[i] = make(chan *floorMessage, 1<<18)
	}
	server := &http.Server{Addr: string(address), Handler: f} //nolint:gosec // timeouts cost time, too
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	return server.ListenAndServe()
}

func (f *floor) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	buf := f.buffers.Get().(*bytes.Buffer)
	defer f.buffers.Put(buf)
	buf.Reset()
	_, err := buf.ReadFrom(r.Body)
	request := bytes.Clone(buf.Bytes())
	buf.Reset()
	switch strings.TrimPrefix(r.Header.Get("X-Amz-Target"), "AmazonSQS.") {
	case "":
		err = errors.Join(err, f.serveSNS(buf, request))
	case "SendMessage":
		f.send(buf, request)
	case "SendMessageBatch":
		buf.WriteString(`{"Successful":[`)
		f.send(buf, request)
		buf.WriteString(`]}`)
	case "ReceiveMessage":
		buf.WriteString(`{"Messages":[`)
		f.receive(buf, request)
		buf.WriteString(`]}`)
	default:
		fmt.Fprintf(buf, `{"QueueUrl":"bench%d"}`, queueIndex(request))
	}
	if errors.Join(err, f.log.Write(request)) != nil {
		w.WriteHeader(http.StatusInternalServerError)
	}
	w.Header().Set("Content-Type", "application/x-amz-json-1.0")
	w.Header().Set("Content-Length", strconv.Itoa(buf.Len()))
	_, _ = w.Write(buf.Bytes())
}

// queueIndex returns the number of the queue that a request names, or 0. The SDK writes the name after the bodies.
func queueIndex(request []byte) int {
	const prefix = `"bench`
	if i := bytes.LastIndex(request, []byte(prefix)); i >= 0 {
		return int(request[i+len(prefix)] - '0')
	}
	return 0
}

func (f *floor) send(out *bytes.Buffer, request []byte) {
	queue := f.queues[queueIndex(request)]
	for i, rest := range bytes.Split(request, []byte(`"MessageBody":"`))[1:] {
		body, _, _ := bytes.Cut(rest, []byte(`"`))
		queue <- &floorMessage{body, body}
		fmt.Fprintf(out, `%s{"Id":"%d","MD5OfMessageBody":"%x"}`, ","[:min(i, 1)], i, checksum(body))
	}
}

func (f *floor) receive(out *bytes.Buffer, request []byte) {
	queue := f.queues[queueIndex(request)]
	var m *floorMessage
	select {
	case m = <-queue:
	case <-time.After(waitSeconds * time.Second):
	}
	for i := 0; m != nil; i++ {
		fmt.Fprintf(out, `%s{"ReceiptHandle":"any","MD5OfBody":"%x","Body":"%s"}`, ","[:min(i, 1)], checksum(m.body), m.escaped)
		m = nil
		if i+1 < maxEntries {
			select {
			case m = <-queue:
			default:
			}
		}
	}
}

func checksum(body []byte) []byte {
	sum := md5.Sum(body) //nolint:gosec // SQS's
	return sum[:]
}
