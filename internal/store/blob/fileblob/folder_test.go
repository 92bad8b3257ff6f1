package fileblob

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// TestFoldersAreDurable checks that the name of every folder on the path to the store is synced, even if an earlier
// start stopped between creating a folder and syncing its name.
func TestFoldersAreDurable(t *testing.T) {
	for name, made := range map[string]string{"the first start": "", "after a stop": "a/b", "made by hand": "a/b/c"} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			if err := os.MkdirAll(filepath.Join(root, made), dirPerm); err != nil {
				t.Fatal(err)
			}
			var synced []string
			sync := func(dir string) error {
				at, err := filepath.Rel(root, dir)
				synced = append(synced, at)
				return err
			}
			if err := makeFolder(filepath.Join(root, "a", "b", "c"), sync); err != nil {
				t.Fatal(err)
			}
			want := map[string][]string{"": {"..", ".", "a", "a/b"}, "a/b": {"a", "a/b"}, "a/b/c": {"a/b"}}[made]
			if !slices.Equal(synced, want) {
				t.Errorf("synced %v, want %v", synced, want)
			}
			synced = nil
			if err := os.WriteFile(filepath.Join(root, "a", "b", "c", "f"), nil, filePerm); err != nil {
				t.Fatal(err)
			}
			if err := makeFolder(filepath.Join(root, "a", "b", "c"), sync); err != nil || synced != nil {
				t.Errorf("a folder in use: synced %v, %v", synced, err)
			}
		})
	}
}
