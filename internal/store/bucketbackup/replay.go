package bucketbackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
)

// replay reads the snapshot and the log of a restore point, and builds their index.
type replay struct {
	*index
	// into, unless nil, receives the records, and the objects in files of the first version.
	into *folder
	// onRecord, unless nil, sees each record that is set if there is no folder.
	onRecord func(key string, value []byte)
	// onPoint, unless nil, is called when the replay has reached each restore point of the snapshot.
	onPoint func(logFile)
	// inline stands for the bundle of the objects in files of the first version.
	inline bundle
}

// run returns a *fileError for damage. failed is then the number of the first log file that cannot be applied.
func (r *replay) run(ctx context.Context, bucket Bucket, c *catalog, point logFile) (failed uint64, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.index = newIndex()
	names := c.partNames(point)
	parts := len(names)
	log, missing := c.logTo(point)
	for _, f := range log {
		names = append(names, f.name())
	}
	stream := newStreamReader(ctx, bucket, names)
	stream.onFileEnd = func(i int) {
		if i >= parts && log[i-parts].snapshot == point.snapshot && r.onPoint != nil {
			r.onPoint(log[i-parts])
		}
	}
	if err := stream.applyStream(parts, true, r.apply); err != nil {
		return point.snapshot, cmp.Or(ctx.Err(), err)
	}
	// The files before a gap are read first, so that the time that the error names is known to be good.
	err := stream.applyStream(len(log), false, r.apply)
	damaged, isDamage := errors.AsType[*fileError](err)
	switch {
	case missing != position{} && (err == nil || isDamage && damaged.problem == errMalformed.Error()):
		return missing.Number, missingLogFile(missing)
	case isDamage:
		return log[slices.Index(names, damaged.name)-parts].number, err
	}
	return 0, cmp.Or(ctx.Err(), err)
}

func (r *replay) apply(kind byte, key string, entries *entryReader) (err error) {
	switch {
	case kind != setRecord && kind != deleteRecord && kind != createObject && kind != deleteObject:
		return r.index.apply(kind, key, entries)
	case r.into != nil:
		err = r.into.apply(kind, key, entries)
	case kind == createObject:
		entries.skipObject()
	case kind == setRecord:
		if value := entries.field(); r.onRecord != nil {
			r.onRecord(key, value)
		}
	}
	if kind == createObject && entries.counted {
		r.place(idOf(key), &r.inline)
	} else if kind == deleteObject {
		r.remove(idOf(key))
	}
	return err
}

func missingLogFile(p position) *fileError {
	return &fileError{fmt.Sprintf("%s%012d-*", p.Generation.logPrefix(), p.Number), "is missing"}
}

// readBundles passes each object in the bundles to read, which must read its fields. It continues after a bundle that is missing or
// damaged, and returns those.
func readBundles(
	ctx context.Context, bucket Bucket, bundles []*bundle, read func(b *bundle, key string, entries *entryReader) error,
) (map[bundleID]*fileError, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var names []string
	for _, b := range bundles {
		names = append(names, b.names()...)
	}
	stream, failures := newStreamReader(ctx, bucket, names), make(map[bundleID]*fileError)
	for _, b := range bundles {
		err := stream.applyStream(int(b.parts), false, func(kind byte, key string, entries *entryReader) error {
			if kind != createObject {
				return errMalformed
			}
			return read(b, key, entries)
		})
		if damaged, ok := errors.AsType[*fileError](err); ok {
			failures[b.id] = damaged
		} else if err != nil {
			return nil, cmp.Or(ctx.Err(), err)
		}
	}
	return failures, nil
}
