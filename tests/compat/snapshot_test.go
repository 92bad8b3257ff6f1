package compat

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
)

// A snapshot is the stored data of a node as text. Each line has one of these forms:
//
//	file "path" "content"          a file in the data folder
//	BUCKET "key" "value"           an entry of a bucket in meta.db, such as records, payloads or expiry
//	item {"pk":{"S":"..."},...}    an item of the table, in DynamoDB's JSON
//
// A string is a quoted Go string, or unquoted base64 if that is shorter.

// snapshot returns the stored data of a node, which must be closed.
func (n *node) snapshot(t *testing.T) []byte {
	t.Helper()
	var out bytes.Buffer
	must(t, filepath.WalkDir(n.dir, func(path string, entry fs.DirEntry, err error) error {
		name, _ := filepath.Rel(n.dir, path)
		if err != nil || entry.IsDir() || entry.Name() == "LOCK" || name == "meta.db" {
			return err
		}
		data, err := os.ReadFile(path)
		fmt.Fprintf(&out, "file %s %s\n", quote([]byte(filepath.ToSlash(name))), quote(data))
		return err
	}))
	if n.table != nil {
		var page struct{ Items []json.RawMessage }
		must(t, json.Unmarshal(callDynamoDB(t, n.table, "Scan", map[string]any{"TableName": tableName}), &page))
		for _, item := range page.Items {
			fmt.Fprintf(&out, "item %s\n", item)
		}
		return out.Bytes()
	}
	db, err := bolt.Open(filepath.Join(n.dir, "meta.db"), 0o600, &bolt.Options{ReadOnly: true})
	must(t, err)
	must(t, db.View(func(tx *bolt.Tx) error {
		return tx.ForEach(func(name []byte, b *bolt.Bucket) error {
			return b.ForEach(func(k, v []byte) error {
				_, err := fmt.Fprintf(&out, "%s %s %s\n", name, quote(k), quote(v))
				return err
			})
		})
	}))
	must(t, db.Close())
	return out.Bytes()
}

// restore recreates a data folder from a snapshot, and also a table if the snapshot has items.
func restore(t *testing.T, text []byte) (dir string, table *dynamotest.Server) {
	t.Helper()
	dir = t.TempDir()
	if bytes.Contains(text, []byte("\nitem ")) {
		table = newTable(t)
	}
	db, err := bolt.Open(filepath.Join(dir, "meta.db"), 0o600, nil)
	must(t, err)
	must(t, db.Update(func(tx *bolt.Tx) error {
		for line := range strings.Lines(string(text)) {
			kind, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
			if kind == "item" {
				callDynamoDB(t, table, "PutItem", map[string]any{"TableName": tableName, "Item": json.RawMessage(rest)})
				continue
			}
			key, value := unquote(t, rest)
			if kind == "file" {
				path := filepath.Join(dir, filepath.FromSlash(key))
				must(t, os.MkdirAll(filepath.Dir(path), 0o700))
				must(t, os.WriteFile(path, []byte(value), 0o600))
				continue
			}
			b, err := tx.CreateBucketIfNotExists([]byte(kind))
			must(t, err)
			must(t, b.Put([]byte(key), []byte(value)))
		}
		return nil
	}))
	must(t, db.Close())
	return dir, table
}

func quote(b []byte) string {
	text, binary := strconv.Quote(string(b)), base64.StdEncoding.EncodeToString(b)
	if len(binary) < len(text) && len(b) > 0 {
		return binary
	}
	return text
}

func unquote(t *testing.T, s string) (key, value string) {
	t.Helper()
	for _, into := range []*string{&key, &value} {
		text, err := strconv.QuotedPrefix(s)
		if err == nil {
			*into, err = strconv.Unquote(text)
		} else {
			var b []byte
			text, _, _ = strings.Cut(s, " ")
			b, err = base64.StdEncoding.DecodeString(text)
			*into = string(b)
		}
		must(t, err)
		s = strings.TrimPrefix(s[len(text):], " ")
	}
	return key, value
}
