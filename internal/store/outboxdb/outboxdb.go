// Package outboxdb is the contract between the drain of an outbox (internal/features/outbox) and the application's database
// that holds its rows (internal/store/pgoutbox).
//
// Every change is atomic, durable, and conditional on the token of the newest batch. So a call that is repeated or arrives
// late changes nothing.
package outboxdb

import (
	"context"
	"errors"
	"time"
)

// ErrStale means that another process has changed the outbox since the caller read its State.
var ErrStale = errors.New("another process has changed the outbox")

// CodeHeld marks a row that is rejected only because an earlier row of its topic and key is.
const CodeHeld = "held"

// HeartbeatTTL is how long a heartbeat keeps servers with other storage from stopping the outbox.
const HeartbeatTTL = 12 * time.Second

// MaxBatchRows keeps the checkpoint's bitmap within one write unit of DynamoDB.
const MaxBatchRows = 4000

// Source is an outbox. State, Inspect and PendingChanges may be called concurrently with the other methods.
type Source interface {
	// State returns the current state. It creates the state of a new outbox.
	State(ctx context.Context) (State, error)
	// Take returns the batch with the given token if that is pending. Otherwise it numbers a new batch of up to maxRows of the
	// oldest rows, except those of the topics in skip. It returns nil and writes nothing if there are none. It returns ErrStale
	// if token is not that of the newest batch.
	Take(ctx context.Context, token string, skip []string, maxRows int) (*Batch, error)
	// Poll is a cheaper way to learn whether Take would return nil. It writes nothing.
	Poll(ctx context.Context, token string, skip []string) (Activity, error)
	// Cancels returns a page of the cancels in some topics, with the earlier rows that have the same names in any of those topics.
	// The rows are ordered by name and then by ID, begin after a name, fit into a batch, and have no body or headers.
	Cancels(ctx context.Context, topics []string, afterName string) (_ []Row, more bool, _ error)
	// Number numbers a new batch of the rows with the given sorted IDs, and returns the token for Take. If a batch is pending or
	// token is not that of the newest batch, it changes nothing and returns token.
	Number(ctx context.Context, token string, ids []int64) (string, error)
	// Finish deletes the sent rows of a pending batch and sets the rejected ones aside. The others wait for a later batch.
	// It does nothing if the batch is no longer pending. scopes has, by ID, the Row.Scope of the rows for which that is not ScopeTopic.
	Finish(ctx context.Context, token string, sent []int64, rejected []Rejection, scopes map[int64]NameScope) error
	// Heartbeat sets State.Active for HeartbeatTTL and clears State.Stopped, if token is that of the newest batch.
	Heartbeat(ctx context.Context, token string) error
	// SetStopped sets State.Stopped, if token is that of the newest batch and the outbox is not active.
	SetStopped(ctx context.Context, token, reason string) error
	// Continue gives the outbox a new ID and sets State.Repeats, if token is that of the newest batch and the outbox is not active.
	Continue(ctx context.Context, token string, possibleRepeats int64) error
	// RejectedTopics returns the topic names that have rejected rows.
	RejectedTopics(ctx context.Context) ([]string, error)
	// RetryTopic marks the first rejected rows of a topic above an ID for another attempt, except those with CodeKeyRequired. If more
	// may follow, it returns the last ID that it has marked.
	RetryTopic(ctx context.Context, topic string, afterID int64) (lastID int64, more bool, _ error)
	// RetryDeliveries marks the rejected rows of a topic whose DeliverAt is between two times, inclusive, and the rows that they
	// hold. It returns the earliest DeliverAt after that range, or the zero time.
	RetryDeliveries(ctx context.Context, topic string, from, until time.Time) (next time.Time, _ error)
	// PendingChanges returns the topic names that have waiting Replace or Cancel rows up to an ID, with the highest such ID of each.
	PendingChanges(ctx context.Context, lastID int64) (map[string]int64, error)
	// Inspect returns the state, and counts the rows.
	Inspect(ctx context.Context) (State, Stats, error)
}

// Activity is the result of a poll.
type Activity struct {
	// Ready means that Take would return a batch or ErrStale.
	Ready bool
	// LastID is the newest ID that a transaction has drawn. It changes before that transaction commits.
	LastID int64
}

// State identifies an outbox and its newest batch.
type State struct {
	// ID is random. Resuming a stopped outbox gives it a new one.
	ID string
	// Database is the name of the database, in which a copy usually differs from its original.
	Database string
	// Batch is the number of the newest batch. Token is its random identifier, and PreviousToken that of the batch before.
	// A new outbox has the batch 0, whose token is ID.
	Batch                int64
	Token, PreviousToken string
	// Pending is true between Take and Finish.
	Pending bool
	// Stopped is the reason why the drain has stopped, or empty.
	Stopped string
	// Active means that a server whose storage matches the outbox has recently sent a heartbeat.
	Active bool
	// Version is the version of the installed tables and functions.
	Version int
	// Repeats is zero unless the outbox got its ID from Continue.
	Repeats Repeats
}

// Repeats records that a drain has continued after the application's database had lost writes.
type Repeats struct {
	At time.Time
	// Rows is the number of rows that the outbox had then. Each may have been sent before.
	Rows int64
}

// Batch is a fixed list of rows, in the order of their IDs.
type Batch struct {
	Number int64
	Token  string
	Rows   []Row
	// Full means that the batch is about as large as allowed, so that more rows probably wait.
	Full bool
}

// Row is an enqueued message.
type Row struct {
	ID int64
	// Position is the row's index in its batch. It stays the same if someone deletes other rows.
	Position   int
	Topic, Key string
	Body       []byte
	Headers    map[string]string
	// At most one of Delay and DeliverAt is set.
	Delay     *time.Duration
	DeliverAt *time.Time
	DedupID   string
	// Enqueued is the beginning of the dedup window, by the clock of the database.
	Enqueued time.Time
	// Held means that an earlier row with the same topic and key is rejected.
	Held bool
	// Action is Enqueue, or applies to the message whose name is DedupID.
	Action Action
	// NameHeld means that an earlier row with the same topic and DedupID is a rejected Replace or Cancel, or is held by one.
	NameHeld bool
	// NameHeldForKey is NameHeld for the earlier rows that also have the same key.
	NameHeldForKey bool
	// Scope is set by the drain, which knows the topic.
	Scope NameScope `db:"-"`
}

// NameScope says which other rows with the same topic and DedupID concern the same messages as a row.
type NameScope uint8

// The scopes of names.
const (
	// ScopeTopic means all of them.
	ScopeTopic NameScope = iota
	// ScopeKey means those with the same key, as in a job queue. A Cancel without a key also supersedes the rejected rows of its name
	// if they all have the same one.
	ScopeKey
	// ScopeAlone means none. It is for a row without a key in a job queue that derives keys from the messages.
	ScopeAlone
)

// Size returns the bytes of the body, the key and the headers.
func (r *Row) Size() int {
	size := len(r.Body) + len(r.Key)
	for name, value := range r.Headers {
		size += len(name) + len(value)
	}
	return size
}

// Action says which SQL function has added a row. Source.Finish deletes the earlier rejected rows with the name of a sent
// Replace, or of a sent or rejected Cancel. For a rejected Replace, it deletes those that were not yet due.
type Action string

// The actions of rows.
const (
	Enqueue Action = ""
	Replace Action = "replace"
	Cancel  Action = "cancel"
)

// CodeNameHeld marks an Enqueue row that is rejected only because an earlier Replace or Cancel of its name is.
const CodeNameHeld = "held_name"

// CodeKeyRequired marks a Replace or Cancel that has no key, although several keys of its job queue use its name. Only an operator
// retries it, because by then the name may lead to the job of another key.
const CodeKeyRequired = "key_required"

// Rejection says why a row cannot be sent. Code is a queue.Code or CodeHeld.
type Rejection struct {
	ID           int64
	Code, Reason string
}

// Stats describes the rows of an outbox.
type Stats struct {
	// Backlog counts the rows that wait to be sent, and OldestAge is the age of the first one.
	Backlog   int64
	OldestAge time.Duration
	// Rejected includes held rows. RejectedTopic and RejectedReason describe the first rejected row.
	Rejected                      int64
	RejectedTopic, RejectedReason string
	// Estimated means that there were too many rows to count them exactly.
	Estimated bool
}
