//go:build localstack

package fleet

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/background/compact"
	producing "github.com/spillway-mq/spillway/internal/core/produce" // the package has a function of that name
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
)

// TestFilesInTheBucket: a day later the compactor has written a topic's messages to the bucket, as a Parquet file that any client of S3
// can read.
func TestFilesInTheBucket(t *testing.T) {
	table, bucket := newStores(t)
	stores, err := cloud.Open(t.Context(), cloud.Config{Table: table, Bucket: bucket, Region: "us-east-1"})
	if err != nil {
		t.Fatal(err)
	}
	later := time.Duration(0)
	s := system.New(system.Deps{
		Meta: stores.Meta, Blob: stores.Blob, Presigner: stores.Blob, Profile: system.Lambda(), Clock: func() time.Time { return time.Now().Add(later) },
		Files: func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
	})
	topic, _, err := s.Topics.Create(t.Context(), "orders", topics.Config{Files: record.FilesParquet})
	if err != nil {
		t.Fatal(err)
	}
	const count = 100
	var sent []producing.Message
	for i := range count {
		sent = append(sent, producing.Message{Key: []byte("k"), Body: fmt.Appendf(nil, "%d %s", i, strings.Repeat("x", 200))})
	}
	if _, err := s.Produce.Produce(t.Context(), producing.Request{Topic: "orders", Messages: sent}); err != nil {
		t.Fatal(err)
	}
	later = 25 * time.Hour
	if _, err := s.Compact.Run(t.Context()); err != nil {
		t.Fatal(err)
	}

	cfg, err := config.LoadDefaultConfig(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	client := s3.NewFromConfig(cfg, func(o *s3.Options) { o.UsePathStyle = true })
	list, err := client.ListObjectsV2(t.Context(), &s3.ListObjectsV2Input{Bucket: &bucket, Prefix: aws.String("files/" + string(topic.Topic.ID) + "/day=")})
	if err != nil || len(list.Contents) != 1 || !strings.HasSuffix(*list.Contents[0].Key, ".parquet") {
		t.Fatalf("%+v, %v, want one file", list, err)
	}
	object, err := client.GetObject(t.Context(), &s3.GetObjectInput{Bucket: &bucket, Key: list.Contents[0].Key})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = object.Body.Close() }()
	data, err := io.ReadAll(object.Body)
	if err != nil {
		t.Fatal(err)
	}
	file, err := parquet.NewReader(bytes.NewReader(data), int64(len(data)))
	if err != nil {
		t.Fatal(err)
	}
	for i := range count {
		row, err := file.Next()
		if err != nil || !bytes.Equal(row.Body, sent[i].Body) || string(row.Key) != "k" {
			t.Fatalf("row %d is %+v, %v", i, row, err)
		}
	}
	if _, err := file.Next(); !errors.Is(err, io.EOF) {
		t.Errorf("%d rows, %v", file.Rows(), err)
	}
}
