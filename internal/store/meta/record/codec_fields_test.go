package record_test

import (
	"math/rand/v2"
	"reflect"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// TestNoFieldIsLost fills every field of every kind of record with random values and checks that they survive a round
// trip. It catches a field that was added to a record but not to its codec.
func TestNoFieldIsLost(t *testing.T) {
	for _, rec := range record.OneOfEachKind() {
		t.Run(rec.Kind().String(), func(t *testing.T) {
			rng := seed.Rand(t)
			for range 100 {
				v := reflect.ValueOf(rec).Elem()
				v.SetZero()
				fill(t, rng, v)
				version := meta.Version(rng.Uint64())
				switch r := rec.(type) {
				case *record.Cursor:
					rekey(r)
					r.Leaves.Distribution.State = 1 + r.Leaves.Distribution.State%record.DistributionSorting // the decoder rejects other states
					r.LastClaim = 0
					if rng.IntN(2) == 0 { // only a root record has the time, in place of a version
						r.Leaf, r.LastClaim, version = "", queue.Millis(rng.Int64N(1<<48)), 0
					}
				case *record.Subscription:
					r.MaxLatency = r.MaxLatency.Truncate(time.Millisecond) + time.Millisecond
				case *record.CancelMarks:
					r.First -= r.First % record.CancelBlock
				case *record.JobIndex:
					r.Outcome %= record.JobsDropped + 1
					for i := range r.Runs {
						r.Runs[i].Ref %= uint32(len(r.Refs))
					}
				case *record.Head:
					r.Producers = inOrder(r.Producers)
				case *record.ReaderGroup:
					for i := range r.Pending { // the decoder rejects invalid slot ranges
						r.Pending[i].Range.Lo, r.Pending[i].Range.Hi = 1, 3
					}
				}
				limitKeyHashes(rng, rec)
				item := meta.Item{Record: rec, Version: version}
				data, err := record.Encode(nil, &item)
				if err != nil {
					t.Fatal(err)
				}
				item.Size = len(data)
				got, err := record.Decode(rec.Key(), data)
				if err != nil {
					t.Fatal(err)
				}
				if sub, ok := got.Record.(*record.Subscription); ok { // its section now has the entries of the settings too
					sub.Advisory = rec.(*record.Subscription).Advisory
				}
				if !reflect.DeepEqual(got, item) {
					t.Fatalf("round trip returned\n%+v\nwant\n%+v", got.Record, rec)
				}
			}
		})
	}
}

// limitKeyHashes gives each ref of a record either no key hashes, or as many messages as it has hashes.
func limitKeyHashes(rng *rand.Rand, rec meta.Record) {
	limit := func(r *record.Ref) {
		if rng.IntN(2) == 0 {
			r.Kind, r.Count = record.RefBatch, uint32(len(r.KeyHashes))
		}
		r.SetKeyHashes(r.KeyHashes...)
	}
	var refs []record.Ref
	switch r := rec.(type) {
	case *record.Head:
		refs = r.Tail
	case *record.RefPage:
		refs = r.Refs
	case *record.Delayed:
		limit(&r.Ref)
	}
	for i := range refs {
		limit(&refs[i])
	}
}

// rekey stores each claim under its own ID, as Cursor requires.
func rekey(c *record.Cursor) {
	claims := make(map[queue.ClaimID]record.Claim)
	for _, cl := range c.Claims {
		claims[cl.ID] = cl
	}
	c.Claims = claims
}

// inOrder sorts producers by ID, as Producers requires.
func inOrder(list record.Producers) (out record.Producers) {
	for _, p := range list {
		out = out.With(p.ID, p.ProducerState)
	}
	return out
}

// fill recursively sets every field of v to a non-zero value.
func fill(t *testing.T, rng *rand.Rand, v reflect.Value) {
	t.Helper()
	if f, ok := v.Addr().Interface().(*queue.HeaderFilter); ok { // a recursive type
		value := strconv.Itoa(rng.Int())
		*f = queue.HeaderFilter{"kind": {{Equals: &value}, {Not: queue.Conditions{{Prefix: &value}}}}}
		return
	}
	if a, ok := v.Addr().Interface().(*record.Advisory); ok { // an opaque type
		*a = withEntry(t, record.Advisory{}, record.AdvisoryTag(rng.Uint32()), strconv.Itoa(rng.Int()))
		return
	}
	bits := uint(v.Type().Size() * 8)
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(1 + int64(rng.Uint64()>>(65-bits+uint(rng.IntN(int(bits)-8)))&(1<<48-1)))
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint(1 + rng.Uint64()>>(65-bits))
	case reflect.Float32:
		v.SetFloat(float64(rng.Float32() * 1e6))
	case reflect.Float64:
		v.SetFloat(1 - rng.Float64()) // a fraction
	case reflect.String:
		v.SetString("x" + strconv.FormatUint(rng.Uint64()>>rng.IntN(64), 36))
	case reflect.Array:
		for i := range v.Len() {
			fill(t, rng, v.Index(i))
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1+rng.IntN(3), 3))
		for i := range v.Len() {
			fill(t, rng, v.Index(i))
		}
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		for range 1 + rng.IntN(3) {
			key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
			fill(t, rng, key)
			fill(t, rng, value)
			v.SetMapIndex(key, value)
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(t, rng, v.Elem())
	case reflect.Struct:
		for i := range v.NumField() {
			fill(t, rng, v.Field(i))
		}
	default:
		t.Fatalf("fill does not support fields of kind %v", v.Kind())
	}
}
