package sqs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/process"
)

// FleetFloorCommand is the subcommand of bench that calls ServeFleetFloor.
const FleetFloorCommand = "fleet-floor"

// FleetFloorPeer returns the least that a server on net/http has to do for a fleet: it decodes each request, and passes
// each message through a channel. It stores, validates and counts nothing.
func FleetFloorPeer() peer.FleetPeer {
	return peer.FleetPeer{Name: "floor", Start: func(ctx context.Context, o peer.StartOptions) (*peer.FleetServer, error) {
		p, port, err := startSelf(ctx, o, FleetFloorCommand)
		if err != nil {
			return nil, err
		}
		address := fmt.Sprint("127.0.0.1:", port)
		if err := p.Await(ctx, process.Listening(address)); err != nil {
			p.Stop()
			return nil, err
		}
		return FleetServer(p, address), nil
	}}
}

// ServeFleetFloor runs the server of FleetFloorPeer until ctx ends.
func ServeFleetFloor(ctx context.Context, dir string) error {
	address, err := os.ReadFile(filepath.Join(dir, floorAddress))
	if err != nil {
		return err
	}
	s := &http.Server{Addr: string(address), Handler: &fleetFloor{queues: make(map[string]chan string)}, ReadHeaderTimeout: callTimeout}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	if err := s.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

type fleetFloor struct {
	mu     sync.Mutex // guards queues
	queues map[string]chan string
}

func (f *fleetFloor) queue(name string) chan string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.queues[name] == nil {
		f.queues[name] = make(chan string, maxEntries)
	}
	return f.queues[name]
}

func (f *fleetFloor) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var in struct {
		QueueName, QueueURL, MessageBody string
		WaitTimeSeconds                  int
	}
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	out := map[string]any{}
	switch strings.TrimPrefix(r.Header.Get("X-Amz-Target"), "AmazonSQS.") {
	case "CreateQueue":
		out["QueueUrl"] = in.QueueName
	case "SendMessage":
		select {
		case f.queue(in.QueueURL) <- in.MessageBody:
		case <-r.Context().Done():
		}
	case "ReceiveMessage":
		select {
		case body := <-f.queue(in.QueueURL):
			out["Messages"] = []map[string]string{{"Body": body, "ReceiptHandle": "none"}}
		case <-time.After(time.Duration(in.WaitTimeSeconds) * time.Second):
		case <-r.Context().Done():
		}
	}
	w.Header().Set("Content-Type", "application/x-amz-json-1.0")
	_ = json.NewEncoder(w).Encode(out) // the client reports a broken connection
}
