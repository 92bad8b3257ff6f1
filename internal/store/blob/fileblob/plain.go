package fileblob

import (
	"errors"
	"io/fs"
	"path"
	"strings"
	"syscall"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// plainSuffix ends the names of plain files.
const plainSuffix = ".parquet"

// isPlain reports whether key is stored as a plain file for other programs to read: without a footer, and with the key
// as its path. Folder names must have no dots, so that a folder cannot collide with a file. The key must be lower case,
// because some file systems ignore case.
func isPlain(key string) bool {
	body, ok := strings.CutSuffix(key, plainSuffix)
	return ok && strings.HasPrefix(key, blob.PrefixFiles) && !strings.Contains(body, ".") && strings.ToLower(key) == key
}

func (s *Store) openPlain(op, key string) (source, error) {
	f, err := s.disk.Open(key, false)
	if err != nil {
		return source{}, ioError(op, key, err)
	}
	size, modified, err := f.Stat()
	if err != nil {
		_ = f.Close() // only read
		return source{}, readError(op, key, err)
	}
	info := blob.Info{Key: key, Size: size, Modified: modified.UTC()}
	return source{f: f, info: info, plain: true, release: func() { _ = f.Close() }}, nil
}

// ensurePlain durably creates a folder for plain files, including its parents.
func (s *Store) ensurePlain(dir string) error {
	parent := path.Dir(dir)
	if parent != "." {
		if err := s.ensurePlain(parent); err != nil {
			return err
		}
	}
	if err := s.disk.Mkdir(dir); err != nil {
		return err
	}
	return s.syncDir(parent)
}

// removeEmpty removes a folder of plain files, and those above it, if nothing is left in them.
func (s *Store) removeEmpty(dir string) {
	for strings.HasPrefix(dir, blob.PrefixFiles) && s.disk.Remove(dir) == nil {
		dir = path.Dir(dir)
	}
}

// walkPlain calls visit for each folder of plain files, with the names in it. It does not descend into foreign files or
// into names with a dot.
func (s *Store) walkPlain(dir string, visit func(dir string, names []string) error) error {
	names, err := s.disk.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil
	}
	if err == nil {
		err = visit(dir, names)
	}
	for _, name := range names {
		if err == nil && !strings.Contains(name, ".") {
			err = s.walkPlain(dir+"/"+name, visit)
		}
	}
	return err
}

// plainKeys returns the keys of plain files that start with prefix and sort after the given key.
func (s *Store) plainKeys(prefix, after string) (found []blob.Info, err error) {
	if n := min(len(prefix), len(blob.PrefixFiles)); prefix[:n] != blob.PrefixFiles[:n] {
		return nil, nil
	}
	from := path.Clean(blob.PrefixFiles)
	if strings.HasPrefix(prefix, blob.PrefixFiles) {
		from = path.Dir(prefix + "x") // the deepest folder that contains all matches
	}
	err = s.walkPlain(from, func(dir string, names []string) error {
		for _, name := range names {
			if key := dir + "/" + name; isPlain(key) && key > after && strings.HasPrefix(key, prefix) {
				found = append(found, blob.Info{Key: key})
			}
		}
		return nil
	})
	if err != nil {
		return nil, ioError("list objects", from, err)
	}
	return found, nil
}
