// Package result stores measurements in an append-only file, one Run per line, and computes their medians.
//
// A round runs every peer once, so its runs are close in time. Ratios therefore compare Spillway's run with a peer's
// run of the same round and workload.
//
// A run that failed, lost messages or could not be executed is recorded too, with the reason in Status. It is never
// omitted and never contributes to a median.
package result

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"strings"
)

// Prefixes of Status. Details follow the prefix.
const (
	OK        = "ok"
	NoFeature = "no such feature"
	NotRun    = "not run"
	Failed    = "failed"
	// Silent means that no warm-up message arrived, so another attempt is unlikely to succeed.
	Silent = Failed + ": nothing arrived"
)

// maxReason limits the length of a reason, in bytes, so that it fits in a table.
const maxReason = 160

// Line builds a Status from word and the first line of err, with local directory names removed.
func Line(word string, err error) string {
	reason, _, _ := strings.Cut(strings.TrimSpace(err.Error()), "\n")
	reason = regexp.MustCompile(`(/[\w.@+-]+){2,}`).ReplaceAllString(strings.ReplaceAll(reason, "|", ","), "…")
	return word + ": " + strings.ToValidUTF8(reason[:min(len(reason), maxReason)], "")
}

// Run holds the measurements of one run. Times are in seconds and memory is in bytes. Values that the workload does not
// measure are 0.
type Run struct {
	Workload string  `json:"workload"`
	Peer     string  `json:"peer"`
	Round    int     `json:"round"`
	Scale    float64 `json:"scale"`
	Status   string  `json:"status"`
	Version  string  `json:"version,omitempty"`

	// WarmUp is the length of the warm-up. Steady is false if the peer was still improving when it ended.
	WarmUp float64 `json:"warm_up,omitempty"`
	Steady bool    `json:"steady,omitempty"`
	// Duration is how long the senders ran after the warm-up.
	Duration float64 `json:"duration,omitempty"`

	// Sent counts acknowledged messages. Missing, Twice and Corrupt are summed over all groups.
	Sent    int64 `json:"sent"`
	Missing int64 `json:"missing,omitempty"`
	Twice   int64 `json:"twice,omitempty"`
	Corrupt int64 `json:"corrupt,omitempty"`
	// Unnotified counts the callers that found a result only after a timeout.
	Unnotified int64 `json:"unnotified,omitempty"`

	// In is the send rate in messages per second. Out is the receive rate, measured from the first send
	// to the last acknowledged receive.
	In  float64 `json:"in,omitempty"`
	Out float64 `json:"out,omitempty"`
	// Share is Out divided by the rate that the load allows.
	Share float64 `json:"share,omitempty"`
	// Call is the latency of one Send. End is the end-to-end latency of a message, measured from when its Send was due.
	Call Times `json:"call,omitzero"`
	End  Times `json:"end,omitzero"`

	ServerCPU     float64 `json:"server_cpu,omitempty"`
	ClientCPU     float64 `json:"client_cpu,omitempty"`
	Peak          float64 `json:"peak,omitempty"`
	PeakAnonymous float64 `json:"peak_anonymous,omitempty"`
}

// Times holds latency percentiles.
type Times struct {
	P50  float64 `json:"p50"`
	P99  float64 `json:"p99"`
	P999 float64 `json:"p999"`
	Max  float64 `json:"max"`
}

// Key identifies a run within a plan.
type Key struct {
	Workload, Peer string
	Round          int
	Scale          float64
}

// Key returns the run's key.
func (r *Run) Key() Key { return Key{r.Workload, r.Peer, r.Round, r.Scale} }

// Load reads a file of runs. A missing file holds no runs. A truncated last line is dropped, so that its run is
// repeated.
func Load(path string) ([]Run, error) { return LoadLines[Run](path) }

// LoadRows reads a file written by SaveRows.
func LoadRows(path string) ([]Row, error) { return LoadLines[Row](path) }

// LoadLines reads a file with a JSON value on each line.
func LoadLines[T any](path string) (all []T, err error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	n := 0
	for line := range bytes.Lines(text) {
		n++
		if !bytes.HasSuffix(line, []byte("\n")) {
			break
		}
		var one T
		if err := json.Unmarshal(line, &one); err != nil {
			return nil, fmt.Errorf("%s, line %d: %w", path, n, err)
		}
		all = append(all, one)
	}
	return all, nil
}

// Append adds one run to a file, replacing a truncated last line if there is one.
func Append(path string, r *Run) (err error) {
	line, err := json.Marshal(r)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	text, err := io.ReadAll(f)
	if err != nil {
		return err
	}
	whole := int64(bytes.LastIndexByte(text, '\n') + 1)
	if err := f.Truncate(whole); err != nil {
		return err
	}
	_, err = f.WriteAt(append(line, '\n'), whole)
	return err
}

// SaveRows writes a file with one row per line.
func SaveRows(path string, rows []Row) error {
	var text []byte
	for i := range rows {
		line, err := json.Marshal(&rows[i])
		if err != nil {
			return err
		}
		text = append(append(text, line...), '\n')
	}
	return os.WriteFile(path, text, 0o600)
}
