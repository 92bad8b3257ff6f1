package servers

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/tests/support/process"
)

// Bucket is an empty bucket on an S3-compatible server of its own. The keys may create more buckets.
type Bucket struct {
	Endpoint, Name, Region, AccessKey, SecretKey string
}

// Env returns the environment variables that give a process the bucket's credentials, and keep it from contacting AWS.
func (b Bucket) Env() []string {
	return []string{
		"AWS_ACCESS_KEY_ID=" + b.AccessKey, "AWS_SECRET_ACCESS_KEY=" + b.SecretKey, "AWS_SESSION_TOKEN=",
		"AWS_ENDPOINT_URL=" + b.Endpoint, "AWS_EC2_METADATA_DISABLED=true",
	}
}

// MinIO starts a MinIO server. env has further settings, as NAME=VALUE.
func MinIO(t testing.TB, env ...string) Bucket {
	t.Helper()
	s := newBucketServer(t, "minio", "minio")
	s.env = append(s.env, env...)
	s.env = append(s.env, "MINIO_ROOT_USER="+s.AccessKey, "MINIO_ROOT_PASSWORD="+s.SecretKey,
		"MINIO_UPDATE=off", "MINIO_BROWSER=off", "MINIO_CALLHOME_ENABLE=off")
	s.start("server", "--address", s.addr, "--console-address", process.FreeAddress(t), filepath.Join(s.dir, "data"))
	return s.createBucket()
}

// SeaweedFS starts a SeaweedFS master, volume server, filer and S3 gateway in one process. Only the gateway requires
// credentials. The start takes about 20 s, most of it idle.
func SeaweedFS(t testing.TB) Bucket {
	t.Helper()
	s := newBucketServer(t, "seaweedfs", "weed")
	identities := s.writeFile("s3.json", fmt.Sprintf(
		`{"identities": [{"name": "test", "actions": ["Admin"], "credentials": [{"accessKey": %q, "secretKey": %q}]}]}`,
		s.AccessKey, s.SecretKey))
	args := []string{
		"-logtostderr", "server", "-dir=" + s.dir, "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false",
		"-master.peers=none", "-master.volumeSizeLimitMB=256", "-volume.max=1000", "-volume.minFreeSpace=100MiB",
		"-filer", "-filer.localSocket=filer.sock",
		"-s3", "-s3.localSocket=s3.sock", "-s3.config=" + identities, "-s3.port=" + portOf(s.addr), "-s3.port.iceberg=0",
	}
	for _, flag := range []string{
		"master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc",
	} {
		args = append(args, "-"+flag+"="+portOf(process.FreeAddress(t)))
	}
	s.env = append(s.env, "WEED_MASTER_VOLUME_GROWTH_COPY_1=1") // one volume for each bucket instead of seven
	s.start(args...)
	return s.createBucket()
}

// Garage starts a Garage server. Its admin, web and K2V listeners are off because the configuration omits them.
func Garage(t testing.TB) Bucket {
	t.Helper()
	s := newBucketServer(t, "garage", "garage")
	s.env = append(s.env, "GARAGE_CONFIG_FILE="+s.writeFile("garage.toml", fmt.Sprintf(`
metadata_dir = "meta"
data_dir = "data"
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = %[1]q
rpc_public_addr = %[1]q
rpc_secret = %[2]q

[s3_api]
api_bind_addr = %[3]q
s3_region = %[4]q
`, process.FreeAddress(t), randomHex(32), s.addr, s.Region)))
	s.start("server")
	garage := func(args ...string) (out string) {
		s.daemon.await(t, "garage "+args[0]+" "+args[1], func(ctx context.Context) error {
			text, err := s.command(ctx, args...).Output()
			out = string(text)
			return err
		})
		return out
	}
	node, _, _ := strings.Cut(garage("node", "id", "--quiet"), "@")
	garage("layout", "assign", "--zone", "test", "--capacity", "1G", node)
	garage("layout", "apply", "--version", "1")
	garage("key", "import", "--yes", s.AccessKey, s.SecretKey)
	garage("key", "allow", "--create-bucket", s.AccessKey)
	return s.createBucket()
}

// bucketServer is an S3-compatible server that a test is setting up.
type bucketServer struct {
	Bucket
	t                  testing.TB
	program, dir, addr string
	// env is the server's whole environment, so that no setting of the user's applies to it.
	env    []string
	daemon *daemon
}

func newBucketServer(t testing.TB, name, program string) *bucketServer {
	t.Helper()
	dir, addr := t.TempDir(), process.FreeAddress(t)
	return &bucketServer{
		// Garage requires keys of this form.
		Bucket: Bucket{
			Endpoint: "http://" + addr, Name: "spillway", Region: "us-east-1", AccessKey: "GK" + randomHex(12), SecretKey: randomHex(32),
		},
		t: t, program: filepath.Join(Bin(t, name), program), dir: dir, addr: addr,
		env: []string{"HOME=" + dir, "TMPDIR=" + dir, "AWS_EC2_METADATA_DISABLED=true"},
	}
}

func (s *bucketServer) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, s.program, args...) // #nosec G204 -- a program that tools/servers installed
	cmd.Dir, cmd.Env = s.dir, s.env
	return cmd
}

func (s *bucketServer) start(args ...string) {
	s.t.Helper()
	s.daemon = startDaemon(s.t, s.command(context.Background(), args...), filepath.Join(s.dir, "log"), syscall.SIGKILL)
	s.t.Cleanup(func() {
		s.daemon.stop(syscall.SIGKILL)
		if s.t.Failed() {
			s.t.Log(logTail(s.daemon.log))
		}
	})
}

func (s *bucketServer) writeFile(name, text string) string {
	s.t.Helper()
	path := filepath.Join(s.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return path
}

// createBucket creates the bucket, and waits until it accepts objects.
func (s *bucketServer) createBucket() Bucket {
	s.t.Helper()
	client := s3.New(s3.Options{
		Region: s.Region, BaseEndpoint: &s.Endpoint, UsePathStyle: true, Retryer: aws.NopRetryer{},
		Credentials: credentials.NewStaticCredentialsProvider(s.AccessKey, s.SecretKey, ""),
	})
	s.daemon.await(s.t, "a bucket", func(ctx context.Context) error {
		_, err := client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: &s.Name})
		return err
	})
	// SeaweedFS 4.18 accepts one write, and then blocks the next ones until it has run for 15 s.
	for _, key := range []string{"first", "second"} {
		s.daemon.await(s.t, "the "+key+" write", func(ctx context.Context) error {
			_, err := client.PutObject(ctx, &s3.PutObjectInput{Bucket: &s.Name, Key: &key, Body: strings.NewReader("x")})
			if err == nil {
				_, err = client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.Name, Key: &key})
			}
			return err
		})
	}
	return s.Bucket
}

func portOf(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}

func randomHex(bytes int) string {
	b := make([]byte, bytes)
	_, _ = rand.Read(b) // never fails
	return hex.EncodeToString(b)
}
