package fleet

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// CopiedFiles counts the files that CopyFiles has copied, and those that were in the folder already.
type CopiedFiles struct {
	Copied   uint64 `json:"copied"`
	Existing uint64 `json:"existing"`
}

// CopyFiles copies the Parquet files of a topic into the folder dir, where analytics tools can read them. Files never
// change, so it skips those that dir has. It deletes nothing.
//
// Errors are those of Open, of the stores and of the file system; NotFound for the topic; and Invalid if the topic has no
// files and does not write any.
func CopyFiles(ctx context.Context, storage Storage, topic, dir string) (done CopiedFiles, _ error) {
	stores, err := Open(ctx, storage, OpenOptions{Mode: ModeRead})
	if err != nil {
		return done, err
	}
	defer stores.Close()
	m, err := system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob}).Catalog.Open(ctx, topic)
	if err != nil {
		return done, err
	}
	prefix := blob.PrefixFiles + string(m.ID()) + "/"
	for info, err := range blob.Objects(ctx, stores.Blob, prefix) {
		if err != nil {
			return done, err
		}
		if err := done.add(ctx, stores.Blob, info, dir, strings.TrimPrefix(info.Key, prefix)); err != nil {
			return done, err
		}
	}
	if done == (CopiedFiles{}) && m.Topic.Config.Files == "" {
		return done, queue.Invalid("topic", nil, `%q writes no files: enable them with "spillway topic update %[1]s --files parquet"`, topic)
	}
	return done, nil
}

// add copies an object to name below dir, unless it is there already, and counts it.
func (c *CopiedFiles) add(ctx context.Context, objects blob.Store, info blob.Info, dir, name string) error {
	local, err := filepath.Localize(name) // rejects a name that leads out of dir
	if err != nil {
		return &queue.Error{Op: "copy file", Subject: info.Key, Kind: queue.KindInvalid, Err: err}
	}
	path := filepath.Join(dir, local)
	if have, err := os.Stat(path); err == nil && have.Size() == info.Size {
		c.Existing++
		return nil
	}
	r, _, err := objects.Open(ctx, info.Key, blob.Span{})
	if err == nil {
		err = errors.Join(writeFile(path, r), r.Close())
	}
	switch {
	case err == nil:
		c.Copied++
	case !queue.Is(err, queue.KindNotFound): // retention may have deleted the file since it was listed
		return err
	}
	return nil
}

// writeFile writes a file under a hidden name, which analytics tools ignore, and renames it when it is complete.
func writeFile(path string, r io.Reader) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return err
	}
	partial, err := os.CreateTemp(filepath.Dir(path), ".partial-")
	if err != nil {
		return err
	}
	return osfile.Replace(path, partial, func(w io.Writer) error {
		_, err := io.Copy(w, r)
		return err
	})
}
