package fleet

import (
	"encoding/binary"
	"errors"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// manifestBatch is the number of additions that a manifest keeps in memory.
const manifestBatch = 2000

// The buckets of a manifest's file.
const (
	// bucketObjects maps an object's key to whether it is required.
	bucketObjects = "objects"
	// bucketPending holds the objects that drain has not returned yet. Its keys are a rank, then the object's key.
	bucketPending = "pending"
	rankBytes     = 8
)

// manifest is the set of objects that a backup copies. It is kept in a temporary file, so that memory use does not depend
// on their number.
type manifest struct {
	db    *bolt.DB
	added []manifestEntry
}

type manifestEntry struct {
	key string
	// required means that the backup is incomplete without the object.
	required bool
	// rank orders the objects. Lower ranks are copied first.
	rank queue.Millis
}

func newManifest(path string) (*manifest, error) {
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true, NoGrowSync: true})
	if err != nil {
		return nil, err
	}
	err = db.Update(func(tx *bolt.Tx) error {
		_, first := tx.CreateBucket([]byte(bucketObjects))
		_, second := tx.CreateBucket([]byte(bucketPending))
		return errors.Join(first, second)
	})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &manifest{db: db}, nil
}

// add adds an object. If it was added before, it keeps its rank and is not drained again, but it can become required.
func (m *manifest) add(e manifestEntry) error {
	m.added = append(m.added, e)
	if len(m.added) < manifestBatch {
		return nil
	}
	return m.flush()
}

func (m *manifest) flush() error {
	added := m.added
	m.added = m.added[:0]
	return m.db.Update(func(tx *bolt.Tx) error {
		objects, pending := tx.Bucket([]byte(bucketObjects)), tx.Bucket([]byte(bucketPending))
		for _, e := range added {
			var err error
			key, required := []byte(e.key), []byte{0}
			known := objects.Get(key) != nil
			if !known {
				err = pending.Put(append(binary.BigEndian.AppendUint64(nil, uint64(e.rank)), key...), nil)
			}
			if e.required {
				required[0] = 1
			}
			if err == nil && (!known || e.required) {
				err = objects.Put(key, required)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// drain calls visit for the objects that were added since the last call, in the order of their ranks.
func (m *manifest) drain(visit func(key string, required bool) error) error {
	if err := m.flush(); err != nil {
		return err
	}
	err := m.db.View(func(tx *bolt.Tx) error {
		objects := tx.Bucket([]byte(bucketObjects))
		return tx.Bucket([]byte(bucketPending)).ForEach(func(ranked, _ []byte) error {
			key := ranked[rankBytes:]
			return visit(string(key), objects.Get(key)[0] == 1)
		})
	})
	if err != nil {
		return err
	}
	return m.db.Update(func(tx *bolt.Tx) error {
		if err := tx.DeleteBucket([]byte(bucketPending)); err != nil {
			return err
		}
		_, err := tx.CreateBucket([]byte(bucketPending))
		return err
	})
}
