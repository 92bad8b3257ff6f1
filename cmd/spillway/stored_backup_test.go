package main

import (
	"encoding/xml"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
)

// storedBackup implements "stored-backup". It copies testdata/stored-backup to the folder "bucket", and serves that as the
// S3 bucket "backups" at $AWS_ENDPOINT_URL. Any request that could change the bucket fails the test.
func storedBackup(ts *testscript.TestScript, _ bool, _ []string) {
	ts.Check(os.CopyFS(ts.MkAbs("bucket"), os.DirFS("testdata/stored-backup")))
	files, t := os.DirFS(ts.MkAbs("bucket")), ts.Value(testKey{}).(testing.TB)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch key := strings.Trim(strings.TrimPrefix(r.URL.Path, "/backups"), "/"); {
		case r.Method != http.MethodGet:
			t.Errorf("got %s %s, want only reads", r.Method, r.URL.Path)
		case !strings.Contains(r.Header.Get("Authorization"), "Credential=dummy/"):
			http.Error(w, "<Error><Code>InvalidAccessKeyId</Code></Error>", http.StatusForbidden)
		case !strings.HasPrefix(r.URL.Path, "/backups"):
			http.Error(w, "<Error><Code>NoSuchBucket</Code></Error>", http.StatusNotFound)
		case key == "":
			if err := listFiles(w, files, r.URL.Query().Get("prefix")); err != nil {
				t.Error(err)
			}
		default:
			http.ServeFileFS(w, r, files, key)
		}
	}))
	ts.Defer(server.Close)
	ts.Setenv("AWS_ENDPOINT_URL", server.URL)
	ts.Setenv("AWS_ACCESS_KEY_ID", "dummy")
	ts.Setenv("AWS_SECRET_ACCESS_KEY", "dummy")
}

// listFiles writes the response of ListObjectsV2.
func listFiles(w http.ResponseWriter, files fs.FS, prefix string) error {
	type object struct {
		Key          string
		Size         int64
		LastModified time.Time
	}
	var list struct {
		XMLName  xml.Name `xml:"ListBucketResult"`
		Contents []object
	}
	err := fs.WalkDir(files, ".", func(key string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !strings.HasPrefix(key, prefix) {
			return err
		}
		info, err := entry.Info()
		if err == nil {
			list.Contents = append(list.Contents, object{key, info.Size(), info.ModTime().UTC()})
		}
		return err
	})
	if err != nil {
		return err
	}
	return xml.NewEncoder(w).Encode(list)
}
