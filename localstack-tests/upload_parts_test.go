//go:build localstack

package localstack

import (
	"net/http"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/lambda"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// startUploadInParts starts a multipart upload, sends body as its only part, and returns the object's key.
func (d *deployment) startUploadInParts(t *testing.T, topic string, body []byte) string {
	t.Helper()
	var made struct {
		Multipart struct{ Object string }
		Uploads   []struct {
			URL, Method string
			Headers     map[string]string
		}
	}
	route := "/v1/topics/" + topic + "/uploads"
	d.call(t, "POST", route, object{"start": object{"size": len(body)}}).into(t, &made)
	key := made.Multipart.Object
	d.call(t, "POST", route, object{"sign": object{"object": key, "parts": []object{{"number": 1, "checksum": checksum(body)}}}}).into(t, &made)
	u := made.Uploads[0]
	if a := d.fetch(t, u.Method, u.URL, u.Headers, body); a.status != http.StatusOK {
		t.Fatalf("upload a part: %v", a)
	}
	return key
}

func (d *deployment) completeUpload(t *testing.T, topic, key string, body []byte) response {
	t.Helper()
	return d.call(t, "POST", "/v1/topics/"+topic+"/uploads", object{"complete": object{"object": key, "checksum": checksum(body)}})
}

// uploadInParts checks that the function that serves uploads may complete and abort them.
func uploadInParts(t *testing.T, d *deployment) {
	d.topic(t, "parts", object{}, object{})
	body := []byte("a part")
	d.completeUpload(t, "parts", d.startUploadInParts(t, "parts", body), body).into(t, &object{})
	aborted := d.startUploadInParts(t, "parts", body)
	d.call(t, "POST", "/v1/topics/parts/uploads", object{"abort": object{"object": aborted}}).into(t, &object{})
	if a := d.completeUpload(t, "parts", aborted, body); a.status != http.StatusNotFound {
		t.Errorf("complete an aborted upload: %v", a)
	}
}

// abandonedParts checks that the compactor aborts an upload that its client has abandoned.
func abandonedParts(t *testing.T, s *resourceEditor) {
	s.topic(t, "abandoned", object{}, object{})
	s.startUploadInParts(t, "abandoned", []byte("a part"))
	f := s.function(t, "Compactor")
	const setting = "SPILLWAY_COMPACT"
	before := s.environ(t, "Compactor", setting, f.Environment.Variables[setting]+",uploads=1s")
	defer s.environ(t, "Compactor", setting, before)
	eventually(t, "the compactor aborts the upload", func() bool {
		done[*lambda.InvokeOutput](t)(s.lambda.Invoke(t.Context(), &lambda.InvokeInput{FunctionName: f.FunctionName, Payload: []byte("{}")}))
		out, err := s.s3.ListMultipartUploads(t.Context(), &s3.ListMultipartUploadsInput{Bucket: &s.BucketName})
		done[any](t)(nil, err)
		return len(out.Uploads) == 0
	})
	s.deleteTopics(t, "abandoned")
}
