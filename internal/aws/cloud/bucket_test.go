package cloud_test

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// isolateAWS replaces the user's AWS configuration by dummy credentials and no region.
func isolateAWS(t *testing.T) {
	t.Helper()
	none := filepath.Join(t.TempDir(), "none")
	for name, value := range map[string]string{
		"AWS_CONFIG_FILE": none, "AWS_SHARED_CREDENTIALS_FILE": none, "AWS_EC2_METADATA_DISABLED": "true",
		"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_SESSION_TOKEN": "", "AWS_PROFILE": "",
		"AWS_REGION": "", "AWS_DEFAULT_REGION": "", "AWS_ENDPOINT_URL": "", "AWS_ENDPOINT_URL_S3": "",
		"AWS_WEB_IDENTITY_TOKEN_FILE": "", "AWS_CONTAINER_CREDENTIALS_FULL_URI": "", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI": "",
	} {
		t.Setenv(name, value)
	}
}

// Presigning sends no request, so it shows the address without contacting it.
func TestBucketAddress(t *testing.T) {
	for name, c := range map[string]struct {
		config       cloud.BucketConfig
		env          string
		want, region string
	}{
		"Amazon S3": {config: cloud.BucketConfig{Region: "eu-west-1"}, want: "https://b-1.s3.eu-west-1.amazonaws.com", region: "eu-west-1"},
		"endpoint":  {config: cloud.BucketConfig{Endpoint: "http://minio.test:9000"}, want: "http://minio.test:9000/b-1", region: "us-east-1"},
		"endpoint and region": {
			config: cloud.BucketConfig{Endpoint: "https://s.test/", Region: "auto"}, want: "https://s.test/b-1", region: "auto",
		},
		"path style off": {config: cloud.BucketConfig{Endpoint: "https://s.test", PathStyle: new(false)}, want: "https://b-1.s.test"},
		"public endpoint": {
			config: cloud.BucketConfig{Endpoint: "http://minio.test:9000", PublicEndpoint: "https://s.test"}, want: "https://s.test/b-1",
		},
		"public endpoint, path style off": {
			config: cloud.BucketConfig{Endpoint: "http://minio.test", PublicEndpoint: "https://s.test", PathStyle: new(false)},
			want:   "https://b-1.s.test",
		},
		"environment":                {env: "https://s.test", want: "https://b-1.s.test", region: "us-east-1"},
		"environment, IP address":    {env: "http://127.0.0.1:1", want: "http://127.0.0.1:1/b-1"},
		"environment, path style on": {config: cloud.BucketConfig{PathStyle: new(true)}, env: "https://s.test", want: "https://s.test/b-1"},
		"endpoint over environment":  {config: cloud.BucketConfig{Endpoint: "https://s.test"}, env: "http://127.0.0.1:1", want: "https://s.test/b-1"},
	} {
		t.Run(name, func(t *testing.T) {
			isolateAWS(t)
			t.Setenv("AWS_ENDPOINT_URL", c.env)
			c.config.Name = "b-1"
			s, err := cloud.OpenBucket(t.Context(), c.config)
			if err != nil {
				t.Fatal(err)
			}
			req, err := s.PresignGet(t.Context(), "batches/a", "", time.Now().Add(time.Minute))
			if err != nil || !strings.HasPrefix(req.URL, c.want+"/batches/a?") || !strings.Contains(req.URL, c.region+"%2Fs3%2F") {
				t.Errorf("got %s, %v; want %s in region %q", req.URL, err, c.want, c.region)
			}
		})
	}
}

func TestBucketRequestsGoToTheEndpoint(t *testing.T) {
	isolateAWS(t)
	requests := make(chan *http.Request, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests <- r
		w.Header().Set("ETag", `"1"`)
	}))
	defer server.Close()
	t.Setenv("AWS_ENDPOINT_URL", server.URL)
	s, err := cloud.OpenBucket(t.Context(), cloud.BucketConfig{Name: "b-1", Endpoint: server.URL, PublicEndpoint: server.URL + "/public"})
	if err != nil {
		t.Fatal(err)
	}
	key, err := s.Create(t.Context(), blob.PrefixBatches, []byte("x"))
	if err != nil {
		t.Fatal(err)
	}
	if r := <-requests; r.URL.Path != "/b-1/"+key || r.Header.Get("Content-Md5") == "" {
		t.Errorf("got a request for %s with Content-MD5 %q", r.URL.Path, r.Header.Get("Content-Md5"))
	}
}

func TestOpenBucketRejectsBadSettings(t *testing.T) {
	isolateAWS(t)
	for _, c := range []struct {
		config cloud.BucketConfig
		want   string
	}{
		{cloud.BucketConfig{}, "bucket"},
		{cloud.BucketConfig{Name: "b-1"}, "AWS_REGION"},
		{cloud.BucketConfig{Name: "b-1", Endpoint: "minio.test:9000"}, "bucket-endpoint"},
		{cloud.BucketConfig{Name: "b-1", Endpoint: "http://key:hunter2@minio.test"}, "bucket-endpoint"},
		{cloud.BucketConfig{Name: "b-1", Endpoint: "http://minio.test", PublicEndpoint: "https://s.test?a=b"}, "bucket-public-endpoint"},
	} {
		_, err := cloud.OpenBucket(t.Context(), c.config)
		if !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%+v: got %v, want an Invalid error about %s", c.config, err, c.want)
		}
	}
}

func TestOpenBucketWithoutCredentials(t *testing.T) {
	isolateAWS(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "")
	t.Setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
	_, err := cloud.OpenBucket(t.Context(), cloud.BucketConfig{Name: "b-1", Endpoint: "http://127.0.0.1:1"})
	if !queue.Is(err, queue.KindDenied) || !strings.Contains(err.Error(), "set AWS_ACCESS_KEY_ID") || strings.Contains(err.Error(), "EC2") {
		t.Errorf("got %v", err)
	}
}
