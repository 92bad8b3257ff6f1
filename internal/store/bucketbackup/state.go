package bucketbackup

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
)

// The files that a backup keeps in the data folder.
const (
	// StateName has the folder's position in the backup.
	StateName = "backup-state"
	// JournalName has the index, so that no object is uploaded twice.
	JournalName = "backup-index"
	// firstStateName is the list of generations that the first version kept instead.
	firstStateName = "backup-generations"
)

// sectorBytes is how much a disk writes atomically.
const sectorBytes = 512

// state is the content of the file StateName.
type state struct {
	// Position is the last log file that the folder may have shipped, or the point that it was restored from.
	Position position `json:"position"`
	// Commit is the number of a commit of the metadata store that is not after Position. It reveals an older file.
	Commit uint64 `json:"commit,omitempty"`
	// Parent is that of Position's generation, in case its marker is deleted. OtherPrefix is the last position under another prefix.
	Parent      position `json:"parent,omitzero"`
	OtherPrefix position `json:"elsewhere,omitzero"`
	// Pinned is where the folder stood when it had no index. That restore point may have the only copy of an object that the disk
	// has lost, so it is kept until a snapshot has found all objects.
	Pinned *position `json:"pinned,omitempty"`
	// Replaces has the newest restore points that the folder's restore has knowingly left behind.
	Replaces []position `json:"replaces,omitempty"`
	// Checkpoint is set while the folder is exactly at Position.
	Checkpoint checkpoint `json:"checkpoint,omitzero"`
	// Drill is set for the folder of a drill. It names the place of the backup, or is empty if that has no name.
	Drill *string `json:"drill,omitempty"`

	// firstVersion has the generations in firstStateName.
	firstVersion []generationID
}

// checkpoint lets the next generation continue the log without a snapshot.
type checkpoint struct {
	Snapshot     uint64 `json:"snapshot"`
	JournalBytes int64  `json:"index_bytes"`
	// Audit is Shipper.auditPending.
	Audit bool `json:"audit,omitempty"`
	// Fingerprint reveals that another program, or a run without a backup, has changed the folder since.
	Fingerprint string `json:"fingerprint"`
}

// loadState returns the zero value if dir has no data, or no intact state. Such a folder is foreign to every backup.
func loadState(dir string) (s state, _ error) {
	if _, err := os.Stat(filepath.Join(dir, backup.MetaName)); errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	text, err := os.ReadFile(filepath.Join(dir, StateName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) || json.Unmarshal(text, &s) == nil {
		return s, err
	}
	s = state{}
	text, err = os.ReadFile(filepath.Join(dir, firstStateName))
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	for line := range strings.FieldsSeq(string(text)) {
		s.firstVersion = append(s.firstVersion, generationID(line))
	}
	return s, err
}

// save overwrites the file in place, which takes one sync and works on a full disk.
func (s *state) save(dir string) (err error) {
	f, err := os.OpenFile(filepath.Join(dir, StateName), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	text, _ := json.Marshal(s) // strings and numbers cannot fail
	padding := max(sectorBytes, int(info.Size()), len(text)) - len(text)
	if _, err := f.Write(append(text, bytes.Repeat([]byte(" "), padding)...)); err != nil {
		return err
	}
	if err := f.Sync(); err != nil || info.Size() > 0 {
		return err
	}
	return osfile.Sync(dir)
}

// Fingerprint identifies the last commit of a data folder that is not open. It returns "" if it cannot.
func Fingerprint(dir string) string {
	path := filepath.Join(dir, backup.MetaName)
	if _, err := os.Stat(path + boltmeta.WALSuffix); !errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close() //nolint:errcheck // it was only read
	sum := sha256.New()
	// Every commit writes its number to one of the first two pages.
	if _, err := io.CopyN(sum, f, 2*boltmeta.PageSizeOf(f)); err != nil {
		return ""
	}
	return hex.EncodeToString(sum.Sum(nil)[:16])
}

// ForgetCommit must follow a repair that has rebuilt the metadata store of a folder, which restarts the numbers of its commits.
func ForgetCommit(dir string) error {
	s, err := loadState(dir)
	if err != nil || s.Commit == 0 {
		return err
	}
	s.Commit = 0
	return s.save(dir)
}

// FinishRestore lets a restored folder continue the log without a snapshot. Call it after the last change of the folder's files.
// changes must have been the Feed of every write to the records since Restore. The folder's first cut then ships those writes.
func FinishRestore(dir string, changes *Tracker) error {
	s, err := loadState(dir)
	pending, complete := changes.take()
	if err != nil || s.Checkpoint.Snapshot == 0 || !complete {
		return err
	}
	if len(pending.records) > 0 {
		j := journal{dir: dir}
		x, _ := j.load()
		if j.size != s.Checkpoint.JournalBytes {
			return nil // the index cannot be read, so a snapshot must follow
		}
		if err := j.rewrite(pending.appendRecords(x.encode())); err != nil {
			return err
		}
		s.Checkpoint.JournalBytes = j.size
	}
	s.Checkpoint.Fingerprint = Fingerprint(dir)
	return s.save(dir)
}
