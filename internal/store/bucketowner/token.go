package bucketowner

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// token is an object in the bucket that says which store may delete. Only the one with the highest generation counts.
type token struct {
	// ID is random. A store that has it in its ledger descends from the store that published the token.
	ID string `json:"id,omitempty"`
	// Choice is the ID of the token that the last takeover published.
	Choice string `json:"choice,omitempty"`
	// TakenOverAt is the time of that takeover, or 0 if it was the first choice of an original.
	TakenOverAt queue.Millis `json:"taken_over_at,omitempty"`
	// Identity is that of the publishing store, and Store is its name for users.
	Identity Identity `json:"identity,omitzero"`
	Store    string   `json:"store,omitempty"`
	// Bucket is the bucket in which a database has published the token. Only a takeover changes the bucket of a database.
	Bucket string `json:"bucket,omitempty"`
	// Probation is set in the first token of a new run, and keeps the gate from opening until the next token.
	Probation bool `json:"probation,omitempty"`
	// Forks has the IDs of the last tokens since the takeover that another run has succeeded.
	Forks []string `json:"forks,omitempty"`
	// At is when the token was published. The gate opens WaitMillis later.
	At         queue.Millis `json:"at"`
	WaitMillis int64        `json:"wait_ms,omitempty"`
	// Closed, if not empty, is the reason why no store may delete.
	Closed string `json:"closed,omitempty"`
	// Resume is the command that resumes the restore which has set Closed.
	Resume string `json:"resume,omitempty"`

	generation int64
}

// opensAt returns the end of the token's waiting time, or 0 if it has none.
func (t *token) opensAt() queue.Millis {
	if t.WaitMillis <= 0 {
		return 0
	}
	return t.At.Add(time.Duration(t.WaitMillis) * time.Millisecond)
}

const (
	// lastGeneration is subtracted from in the keys of tokens, so that a listing begins with the latest.
	lastGeneration = 999_999_999_999
	// listedTokens is how many tokens are listed at once. All but the latest are left over from interrupted rotations.
	listedTokens = 4
	// maxTokenReads bounds the attempts to read a token that is replaced after each listing.
	maxTokenReads = 3
)

func tokenKey(generation int64) string {
	return fmt.Sprintf("%s%012d", blob.OwnerTokenPrefix, lastGeneration-generation)
}

func parseTokenKey(key string) (generation int64, ok bool) {
	n, err := strconv.ParseInt(strings.TrimPrefix(key, blob.OwnerTokenPrefix), 10, 64)
	generation = lastGeneration - n
	return generation, err == nil && tokenKey(generation) == key
}

// readLatestToken returns the latest token, or nil if there is none, and the keys of the newest tokens. A token that cannot be decoded
// closes the gate.
func readLatestToken(ctx context.Context, bucket blob.Store) (_ *token, keys []string, _ error) {
	for attempt := 1; ; attempt++ {
		listed, err := listTokens(ctx, bucket)
		if err != nil || len(listed) == 0 {
			return nil, nil, err
		}
		key := listed[0].Key
		data, err := bucket.Get(ctx, key, blob.Span{}, nil)
		if queue.Is(err, queue.KindNotFound) {
			if attempt < maxTokenReads {
				continue
			}
			// The compactor must not mistake this for an object that is already gone.
			err = &queue.Error{Op: "read the deletion gate", Subject: key, Kind: queue.KindUnavailable, Message: "the object is listed, but cannot be read"}
		}
		if err != nil && !queue.Is(err, queue.KindCorrupt) {
			return nil, nil, err
		}
		t := &token{}
		if err != nil || json.Unmarshal(data, t) != nil {
			t = &token{Closed: "the object " + key + ", which names the chosen store, is damaged"}
		}
		t.generation, _ = parseTokenKey(key)
		t.At = max(t.At, queue.MillisOf(listed[0].Modified)) // its writer may have stalled
		return t, blob.Page{Objects: listed}.Keys(), nil
	}
}

// listTokens lists the newest tokens, the latest first. Their keys directly follow that of the marker.
func listTokens(ctx context.Context, bucket blob.Store) (tokens []blob.Info, _ error) {
	for after := blob.OwnerMarkerKey; after != "" && len(tokens) == 0; {
		page, err := bucket.List(ctx, blob.PrefixSegments, after, listedTokens)
		if err != nil {
			return nil, err
		}
		for _, info := range page.Objects {
			if !blob.IsOwnerKey(info.Key) {
				return tokens, nil
			}
			if _, ok := parseTokenKey(info.Key); ok {
				tokens = append(tokens, info)
			}
		}
		after = page.Next()
	}
	return tokens, nil
}

// publish puts t as the successor of the view's latest token, and makes it the latest of the view. It returns Exists if another
// process has published a successor first.
//
// A writer that has stalled can succeed with a generation that was deleted since. That token never counts.
func (g *Gate) publish(ctx context.Context, v *view, t *token) error {
	t.generation, t.At = 1, g.stores.Clock.Millis()
	if v.latest != nil {
		t.generation = v.latest.generation + 1
	}
	if g.stores.Database != "" && t.Closed == "" {
		t.Bucket = g.stores.Bucket
	}
	data, err := json.Marshal(t)
	if err != nil {
		return err
	}
	want := blob.Expected{Size: int64(len(data)), CRC32C: blob.CRC32C(data), HasCRC32C: true}
	if _, err := g.stores.Blob.Put(ctx, tokenKey(t.generation), bytes.NewReader(data), want); err != nil {
		return err
	}
	v.latest = t
	return nil
}
