package dynamometa

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// API is what the store uses of *dynamodb.Client.
type API interface {
	GetItem(ctx context.Context, in *dynamodb.GetItemInput, opts ...func(*dynamodb.Options)) (*dynamodb.GetItemOutput, error)
	BatchGetItem(ctx context.Context, in *dynamodb.BatchGetItemInput, opts ...func(*dynamodb.Options)) (*dynamodb.BatchGetItemOutput, error)
	PutItem(ctx context.Context, in *dynamodb.PutItemInput, opts ...func(*dynamodb.Options)) (*dynamodb.PutItemOutput, error)
	DeleteItem(ctx context.Context, in *dynamodb.DeleteItemInput, opts ...func(*dynamodb.Options)) (*dynamodb.DeleteItemOutput, error)
	UpdateItem(ctx context.Context, in *dynamodb.UpdateItemInput, opts ...func(*dynamodb.Options)) (*dynamodb.UpdateItemOutput, error)
	Query(ctx context.Context, in *dynamodb.QueryInput, opts ...func(*dynamodb.Options)) (*dynamodb.QueryOutput, error)
	TransactWriteItems(ctx context.Context, in *dynamodb.TransactWriteItemsInput, opts ...func(*dynamodb.Options)) (*dynamodb.TransactWriteItemsOutput, error)
}

// Options tune a store; the zero value is what production uses.
type Options struct {
	// Tries bounds how often one op is tried because of concurrent changes; 0 stands for 10.
	Tries int
	// CompactEvery is how many stale entries a cursor gathers before an ack removes them; 0 stands for 16.
	CompactEvery int
}

// Store implements meta.Store. It keeps no state but counters.
type Store struct {
	api   API
	table string
	opts  Options
	stats counters
}

var _ meta.Store = (*Store)(nil)

// New makes a store on a table as CreateTable makes it. Nothing is sent before the first call.
func New(api API, table string, opts Options) *Store {
	if opts.Tries <= 0 {
		opts.Tries = 10
	}
	if opts.CompactEvery <= 0 {
		opts.CompactEvery = 16
	}
	return &Store{api: api, table: table, opts: opts}
}

// Stats is what a store has sent and consumed since it was made.
type Stats struct {
	// Requests counts calls of the client, without its own retries.
	Requests int64
	// ReadUnits and WriteUnits are the capacity units that responses report. Those of failed conditions report none,
	// though they are charged for.
	ReadUnits, WriteUnits float64
}

// counters hold the Stats; units are counted in halves, the least that a read consumes.
type counters struct {
	requests, readHalves, writeHalves atomic.Int64
}

// Stats tells the counts so far.
func (s *Store) Stats() Stats {
	return Stats{
		Requests:   s.stats.requests.Load(),
		ReadUnits:  float64(s.stats.readHalves.Load()) / 2,
		WriteUnits: float64(s.stats.writeHalves.Load()) / 2,
	}
}

func (s *Store) read(c *types.ConsumedCapacity) {
	if c != nil {
		s.stats.readHalves.Add(int64(2 * aws.ToFloat64(c.CapacityUnits)))
	}
}

func (s *Store) wrote(c ...types.ConsumedCapacity) {
	for i := range c {
		s.stats.writeHalves.Add(int64(2 * aws.ToFloat64(c[i].CapacityUnits)))
	}
}

// Get implements meta.Store: one strongly consistent GetItem, a unit for each 4 KB.
func (s *Store) Get(ctx context.Context, key meta.Key) (_ meta.Item, err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	if err := driver.ValidateKey(key); err != nil {
		return meta.Item{}, err
	}
	if err := meta.Canceled(ctx, "get record"); err != nil {
		return meta.Item{}, err
	}
	cur, err := s.get(ctx, "get record", key)
	switch {
	case err != nil:
		return meta.Item{}, err
	case cur.item == nil:
		return meta.Item{}, meta.NotFound(key)
	}
	return *cur.item, nil
}

func (s *Store) get(ctx context.Context, op string, key meta.Key) (stored, error) {
	c := &call{op: op, subject: key.String()}
	s.stats.requests.Add(1)
	out, err := s.api.GetItem(ctx, &dynamodb.GetItemInput{
		TableName: &s.table, Key: keyAttrs(key), ConsistentRead: aws.Bool(true),
		ReturnConsumedCapacity: types.ReturnConsumedCapacityTotal,
	}, c.watch)
	if err != nil {
		return stored{}, c.fail(ctx, err)
	}
	s.read(out.ConsumedCapacity)
	return decodeItem(key, out.Item)
}

// Apply implements meta.Store. The package comment says what each op costs.
func (s *Store) Apply(ctx context.Context, op meta.Op) (_ meta.Result, err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	if err := driver.ValidateOp(op); err != nil {
		return meta.Result{}, err
	}
	if err := meta.Canceled(ctx, op.Name()); err != nil {
		return meta.Result{}, err
	}
	switch op := op.(type) {
	case meta.Check, record.CheckNext:
		return s.check(ctx, op)
	case record.Append:
		if err := checkAppend(op); err != nil {
			return meta.Result{}, err
		}
		if err := s.putPayload(ctx, op.Payload); err != nil {
			return meta.Result{}, err
		}
	}
	out, err := s.try(ctx, op)
	if err != nil {
		return meta.Result{}, err
	}
	return s.result(ctx, op, out)
}

// checkAppend refuses (KindTooLarge) what no head could hold, before its payload is written.
func checkAppend(a record.Append) error {
	size := 0
	for i := range a.Refs {
		size += len(record.AppendRef(nil, &a.Refs[i]))
	}
	if size > meta.MaxRecordBytes {
		return tooLarge(a.Name(), a.Target(), size)
	}
	return nil
}

// pause waits before try n+1, with jitter. It reports whether ctx is still valid.
func pause(ctx context.Context, n int) bool {
	return queue.Backoff{First: 4 * time.Millisecond, Last: 250 * time.Millisecond}.Wait(ctx, n, jitter) == nil
}

func jitter(d time.Duration) time.Duration {
	return d/2 + rand.N(d/2) // #nosec G404 -- jitter needs no secrecy
}

// contended is the error of an op that met concurrent changes at each of its tries; nothing was changed.
func contended(op, subject string, err error) error {
	return &queue.Error{Op: op, Subject: subject, Kind: queue.KindThrottled, Message: "too much contention on the record", Err: err}
}
