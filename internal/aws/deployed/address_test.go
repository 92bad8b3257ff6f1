package deployed_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

func TestExportCommand(t *testing.T) {
	const api, function = "https://api1.execute-api.us-east-1.amazonaws.com/", "https://url1.lambda-url.us-east-1.on.aws/"
	emulator := "http://127.0.0.1:4566/"
	for _, tc := range []struct {
		outputs     map[string]string
		awsEndpoint *string
		want        string
	}{
		{map[string]string{"ApiUrl": api}, nil, "https://api1.execute-api.us-east-1.amazonaws.com"},
		{map[string]string{"ApiUrl": api}, &emulator, "'http://127.0.0.1:4566/_aws/execute-api/api1/$default' SPILLWAY_AUTH=iam"},
		{map[string]string{"ApiUrl": api, "FunctionUrl": function}, &emulator, "'http://127.0.0.1:4566/_aws/lambda-url/url1' SPILLWAY_AUTH=iam"},
		{map[string]string{"ApiUrl": api, deployed.Output: `{"auth":"jwt"}`}, &emulator, "'http://127.0.0.1:4566/_aws/execute-api/api1/$default'"},
	} {
		if got, want := deployed.ExportCommand(tc.outputs, tc.awsEndpoint), "export SPILLWAY_ENDPOINT="+tc.want; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
