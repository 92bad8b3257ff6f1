package local

import (
	"os"
	"path/filepath"

	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	objectsName = "objects"
	metaName    = "meta.db"
	walName     = metaName + boltmeta.WALSuffix
	keyName     = "url.key"
	// stageName is the folder of a restore under way.
	stageName  = "restoring"
	unfinished = "a restore into it has not ended: wait for it or, if it was killed, empty the folder and restore again"
)

// layout is where the parts of a data folder are.
type layout struct{ dir, objects, meta, key string }

func layoutOf(dir string) layout {
	return layout{dir, filepath.Join(dir, objectsName), filepath.Join(dir, metaName), filepath.Join(dir, keyName)}
}

// checkUsed refuses a folder that was used before and has lost a part since: a start would create that
// part empty, and all acknowledged messages would be lost silently. The key is written last, when the others are
// durable, so if it is there they must be, and the metadata file is never empty.
func (l layout) checkUsed() error {
	if _, err := os.Stat(filepath.Join(l.dir, stageName)); err == nil {
		return l.lost(l.dir, unfinished)
	}
	if _, err := os.Stat(l.key); err != nil && !l.hasPacks() {
		return nil
	}
	const advice = "put it back, or use another folder"
	info, err := os.Stat(l.meta)
	switch {
	case os.IsNotExist(err):
		return l.lost(l.meta, "it is missing from a folder that was used: "+advice)
	case err == nil && info.Size() == 0:
		return l.lost(l.meta, "it is empty in a folder that was used: "+advice)
	}
	if _, err := os.Stat(l.objects); os.IsNotExist(err) {
		return l.lost(l.objects, "it is missing from a folder that was used: "+advice)
	}
	return nil
}

// hasPacks recognises a used folder whose key was removed in order to get a new one.
func (l layout) hasPacks() bool {
	names, err := os.ReadDir(filepath.Join(l.objects, "packs"))
	return err == nil && len(names) > 0
}

func (l layout) lost(path, message string) error {
	return &queue.Error{Op: "open data folder", Subject: path, Kind: queue.KindCorrupt, Message: message}
}
