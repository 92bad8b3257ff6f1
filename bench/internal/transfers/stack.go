package transfers

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/process"
	"github.com/spillway-mq/spillway/bench/internal/systems/postgres"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faultylink"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

const (
	// The workers have the names of the topic and the subscription built in, and with_boto3.py those of the bucket and the prefix.
	topic, subscription       = "jobs", "worker"
	bucketName, uploadsPrefix = "spillway", "uploads/"
)

// stack is a server with PostgreSQL and a bucket, and the links that lead to them.
type stack struct {
	// objects leads from the clients to the bucket, api from the clients to the server, and backend from the server to the bucket.
	// Only the first one is limited or breaks.
	objects, api, backend *faultylink.Link

	bucket servers.Bucket
	s3     *s3.Client
	stops  []func()
}

func (s *stack) start(ctx context.Context, o peer.StartOptions) error {
	ports, err := process.FreePorts(ctx, 3)
	if err != nil {
		return err
	}
	address := func(i int) string { return fmt.Sprint("127.0.0.1:", ports[i]) }
	if err := s.startBucket(ctx, o, address(0), address(1)); err != nil {
		return err
	}
	for link, target := range map[**faultylink.Link]string{&s.objects: address(0), &s.backend: address(0), &s.api: address(2)} {
		if *link, err = faultylink.Start(ctx, "http://"+target); err != nil {
			return err
		}
		s.stops = append(s.stops, (*link).Close)
	}
	return s.startServer(ctx, o, address(2))
}

// stop undoes start, also after start has failed.
func (s *stack) stop() {
	for _, stop := range slices.Backward(s.stops) {
		stop()
	}
}

func (s *stack) startBucket(ctx context.Context, o peer.StartOptions, address, consoleAddress string) error {
	s.bucket = servers.Bucket{Endpoint: "http://" + address, Name: bucketName, Region: "us-east-1", AccessKey: rand.Text(), SecretKey: rand.Text()}
	// With --no-compat, MinIO computes no MD5 for the ETag, which would take most of its CPU time. It still verifies checksums.
	//nolint:gosec,noctx // a program of tools/servers; stop ends it
	cmd := exec.Command(filepath.Join(o.Servers, "minio", "bin", "minio"), "--no-compat", "server",
		"--address", address, "--console-address", consoleAddress, filepath.Join(o.Dir, "bucket"))
	cmd.Env = []string{
		"HOME=" + o.Dir, "MINIO_ROOT_USER=" + s.bucket.AccessKey, "MINIO_ROOT_PASSWORD=" + s.bucket.SecretKey,
		"MINIO_UPDATE=off", "MINIO_BROWSER=off", "MINIO_CALLHOME_ENABLE=off", "AWS_EC2_METADATA_DISABLED=true",
	}
	minio, err := process.StartCommand(cmd, filepath.Join(o.Dir, "minio.log"))
	if err != nil {
		return err
	}
	s.stops = append(s.stops, minio.Stop)
	s.s3 = s3.New(s3.Options{
		Region: s.bucket.Region, BaseEndpoint: &s.bucket.Endpoint, UsePathStyle: true, Retryer: aws.NopRetryer{},
		Credentials: credentials.NewStaticCredentialsProvider(s.bucket.AccessKey, s.bucket.SecretKey, ""),
	})
	return minio.Await(ctx, func(ctx context.Context) error {
		_, err := s.s3.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: &s.bucket.Name})
		return err
	})
}

func (s *stack) startServer(ctx context.Context, o peer.StartOptions, address string) error {
	database, err := postgres.StartDatabase(ctx, o)
	if err != nil {
		return err
	}
	s.stops = append(s.stops, func() {
		database.Stop()
		_ = os.RemoveAll(database.Dir())
	})
	server, err := process.Start(process.Options{
		Name: "spillway", Dir: o.Dir, Path: o.Spillway, Env: append(s.bucket.Env(), "AWS_ENDPOINT_URL="+s.backend.URL),
		Args: []string{
			"serve", "--listen", address, "--log-level", "warn", "--postgres", database.URL(), "--bucket", s.bucket.Name, "--region", s.bucket.Region,
			"--bucket-endpoint", s.backend.URL, "--bucket-public-endpoint", s.objects.URL,
		},
	})
	if err != nil {
		return err
	}
	s.stops = append(s.stops, server.Stop)
	if err := server.Await(ctx, process.Listening(address)); err != nil {
		return err
	}
	c, err := client.New("http://"+address, client.Options{})
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.CreateTopic(ctx, topic, client.TopicConfig{}); err != nil {
		return err
	}
	_, err = c.CreateSubscription(ctx, topic, subscription, client.SubscriptionConfig{})
	return err
}

// deleteUploads frees the space of a round trip. The server would keep the object for much longer than the benchmark runs.
func (s *stack) deleteUploads(ctx context.Context) error {
	listed, err := s.s3.ListObjectsV2(ctx, &s3.ListObjectsV2Input{Bucket: &s.bucket.Name, Prefix: aws.String(uploadsPrefix)})
	if err != nil {
		return err
	}
	for _, object := range listed.Contents {
		if _, err := s.s3.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.bucket.Name, Key: object.Key}); err != nil {
			return err
		}
	}
	return nil
}
