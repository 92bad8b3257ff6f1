package cost

import (
	"context"
	"math/rand/v2"

	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The names have the length that a stack gives them, because they add to the size of log lines and of the gate's record.
const (
	tableName  = "Spillway-Table0000000-000000000000"
	bucketName = "spillway-bucket00000000-000000000000"
)

// openGate makes the run's table the chosen store, as in a new stack. The tokens get an object store of their own, because a run
// charges everything in v.objects to its messages.
func (v *simulation) openGate() {
	v.owner = &bucketowner.Stores{
		Meta: v.records, Blob: memblob.New(nil, v.clock, memblob.Options{}), Clock: v.clock, Table: tableName, Bucket: bucketName,
		Identity: bucketowner.Identity{Name: "table " + tableName + " in " + Region}, IDs: queue.NewIDs(rand.NewChaCha8([32]byte{2})),
	}
	_, _ = v.owner.Gate().Maintain(context.Background()) // a memory store does not fail
}

// gate returns a deletion gate whose requests count in both of the function's meters.
func (v *simulation) gate(f *function) *bucketowner.Gate {
	return v.owner.With(f.gateMeter.Meta(f.meter.Meta(f.table)), f.gateMeter.Blob(f.meter.Blob(v.owner.Blob))).Gate()
}

// gateCost returns the cost of the gate's requests, and of the time that a function with so much memory waits for them.
func gateCost(u *FunctionUsage, memoryGB float64) float64 {
	return u.stores(Stack{}).Total + Assumed().seconds(u)*memoryGB*lambdaGBs
}
