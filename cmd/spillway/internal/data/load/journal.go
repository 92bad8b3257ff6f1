package load

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Journal stores the progress of an import in a file.
type Journal struct {
	// Import identifies the import by its input and topic.
	Import string `json:"import"`
	// Producer is the producer's ID on the server.
	Producer string `json:"producer"`
	// Beginning is the checksum of the completed records. It is set if the import stopped at a record that the user may
	// correct.
	Beginning string `json:"beginning,omitempty"`
	// Began is when the first run started. For a journal from an earlier version, it is the start of this run.
	Began time.Time `json:"began"`
	Progress
	// Continued means that an earlier run wrote the journal, and may have sent more than the journal records.
	Continued bool `json:"-"`

	path string
	// saved is when an earlier run last wrote the journal.
	saved time.Time
}

// OpenJournal loads the journal of the same import, or returns a new one if the file does not exist. stale reports that
// the import was interrupted so long ago that the server may no longer deduplicate the step that was in flight.
// beginning computes Journal.Beginning for the current input.
func OpenJournal(path, identity string, beginning func(records uint64) (string, error)) (j *Journal, stale bool, err error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		j = &Journal{Import: identity, Producer: "import-" + queue.NewIDs(nil).ID(), Began: time.Now(), path: path}
		return j, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	j = &Journal{Began: time.Now(), Continued: true, path: path}
	if err := json.Unmarshal(text, j); err != nil {
		return nil, false, fmt.Errorf("%s is damaged; --restart imports everything again: %w", path, err)
	}
	if j.Import != identity && j.Beginning != "" {
		checksum, err := beginning(j.Read)
		if err != nil {
			return nil, false, err
		}
		if checksum == j.Beginning {
			j.Import = identity
		}
	}
	if j.Import != identity {
		return nil, false, &queue.Error{
			Op: "import", Kind: queue.KindExists,
			Message: fmt.Sprintf("%s belongs to another import, or the input has changed since; --restart imports everything: %s, now %s", path, j.Import, identity),
		}
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, false, err
	}
	j.saved = info.ModTime()
	const margin = time.Minute
	return j, time.Since(info.ModTime()) > queue.ProducerWindow-margin, nil
}

// Save records the progress of the import.
func (j *Journal) Save(p Progress) error {
	j.Progress, j.Beginning = p, ""
	return j.write()
}

// Stop records the checksum of the completed records, so that the import can resume after later ones are corrected.
func (j *Journal) Stop(beginning string) error {
	j.Beginning = beginning
	return j.write()
}

func (j *Journal) write() error {
	text, err := json.Marshal(j)
	if err == nil {
		err = osfile.WriteFile(j.path, text, 0o666)
	}
	if err != nil {
		return fmt.Errorf("save the import state (use --state to choose another path): %w", err)
	}
	return nil
}

// Remove deletes the journal file, if it exists.
func (j *Journal) Remove() error {
	if err := os.Remove(j.path); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
