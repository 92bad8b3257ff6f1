//go:build localstack

package localstack

import (
	"bytes"
	"io"
	"slices"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
)

// parquetFiles checks that a topic's files contain bodies from the table, a batch object and an upload, and that the
// files and the upload are deleted with the topic.
func parquetFiles(t *testing.T, s *resourceEditor) {
	var topic struct{ ID string }
	s.call(t, "PUT", "/v1/topics/archived", object{"files": "parquet"}).into(t, &topic)
	want := []string{"small", noise(20_000), noise(50_000)}
	s.produce(t, "archived", object{"body": want[0]})
	s.produce(t, "archived", object{"body": want[1]})
	uploaded := s.createdObject(t, "uploads/", func() { s.produceUpload(t, "archived", "k", []byte(want[2])) })

	folder := "files/" + topic.ID + "/"
	var got []string
	eventually(t, "the messages are exported", func() bool {
		s.runScheduled(t, "Compactor")
		got = s.exportedBodies(t, folder)
		return len(got) >= len(want)
	})
	if !slices.Equal(got, want) {
		t.Errorf("exported %.50q, want %.50q", got, want)
	}
	s.deleteTopics(t, "archived")
	s.compactUntilDeleted(t, folder, uploaded)
}

// exportedBodies returns the bodies in all Parquet files of a folder.
func (s *resourceEditor) exportedBodies(t *testing.T, folder string) (bodies []string) {
	t.Helper()
	for _, key := range s.objectKeys(t, folder) {
		out, err := s.s3.GetObject(t.Context(), &s3.GetObjectInput{Bucket: &s.BucketName, Key: &key})
		done[any](t)(nil, err)
		data, err := io.ReadAll(out.Body)
		_ = out.Body.Close()
		done[any](t)(nil, err)
		file, err := parquet.NewReader(bytes.NewReader(data), int64(len(data)))
		done[any](t)(nil, err)
		for range file.Rows() {
			row, err := file.Next()
			done[any](t)(nil, err)
			bodies = append(bodies, string(row.Body))
		}
		_ = file.Close()
	}
	return bodies
}
