package backupcmd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/local"
)

// stagingFolder is where local.Restore builds the data. Once that is complete and durable, it moves the objects, the key, the
// records and the remaining files into the data folder, in that order.
const stagingFolder = "restoring"

// skippedRestore is the JSON output of restore --if-needed if there was nothing to do.
type skippedRestore struct {
	From    string `json:"from"`
	To      string `json:"to"`
	Skipped string `json:"skipped"`
}

// restoreIfNeeded calls restore unless the folder has a server's data. restore refuses a folder with any other files.
func restoreIfNeeded(env *app.Env, r *backupRun, locked bool, restore func() error) error {
	skip := func(code, reason string) error {
		return r.PrintResult(env.Stdout, skippedRestore{r.file, r.data, code}, func() string { return "nothing to restore: " + reason + "\n" })
	}
	names, err := entryNames(r.data)
	if err != nil {
		return err
	}
	if locked && slices.Contains(names, stagingFolder) {
		if err := recoverKilledRestore(env, r.data, names); err != nil {
			return fmt.Errorf("recover from an interrupted restore: %w", err)
		}
		if names, err = entryNames(r.data); err != nil {
			return err
		}
	}
	if storageflags.HasRecords(r.data) && slices.Contains(names, backup.ObjectsName) && !slices.Contains(names, stagingFolder) {
		return skip("has_data", r.data+" already has a server's data")
	}
	if err := discardKilledFirstStart(r.data, names); err != nil {
		return err
	}
	if err := restore(); !errors.Is(err, local.ErrNoBackup) {
		return err
	}
	return skip("no_backup", r.file+" has no backup yet, so a server starts empty")
}

// recoverKilledRestore discards a restore that had moved nothing into dir yet, and completes one that had. It deletes nothing
// outside the staging folder, and changes nothing if the two folders do not add up to one data folder.
func recoverKilledRestore(env *app.Env, dir string, names []string) error {
	stage := filepath.Join(dir, stagingFolder)
	if len(names) == 1 {
		env.Notify("discarding an interrupted restore in %s", dir)
		return os.RemoveAll(stage)
	}
	staged, err := entryNames(stage)
	if err != nil {
		return err
	}
	wasMoving := slices.Contains(names, backup.ObjectsName) && (storageflags.HasRecords(dir) || storageflags.HasRecords(stage))
	if !wasMoving || slices.ContainsFunc(staged, func(name string) bool { return slices.Contains(names, name) }) {
		return nil
	}
	env.Notify("completing an interrupted restore in %s", dir)
	for _, name := range staged {
		if err := osfile.Rename(filepath.Join(stage, name), filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	if err := osfile.Sync(dir); err != nil {
		return err
	}
	return errors.Join(os.Remove(stage), osfile.Sync(dir))
}

// discardKilledFirstStart empties a folder whose first server was killed before it had stored anything. It leaves any other alone.
func discardKilledFirstStart(dir string, names []string) (err error) {
	for _, name := range names {
		if name == backup.MetaName+".new" && !storageflags.HasRecords(dir) { // the empty store before its rename
			continue
		}
		if name != backup.ObjectsName && name != backup.MetaName || !hasOnlyEmptyFiles(filepath.Join(dir, name)) {
			return nil
		}
	}
	for _, name := range names {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, name)))
	}
	return err
}

func hasOnlyEmptyFiles(root string) bool {
	return filepath.Walk(root, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() && info.Size() > 0 {
			return fs.ErrExist
		}
		return err
	}) == nil
}

// entryNames lists dir without the lost+found of a volume. A missing folder is empty.
func entryNames(dir string) (names []string, _ error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if e.Name() != "lost+found" {
			names = append(names, e.Name())
		}
	}
	return names, err
}
