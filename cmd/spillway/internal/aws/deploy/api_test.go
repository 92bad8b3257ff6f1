package deploy_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/deploy"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

func TestAPI(t *testing.T) {
	t.Parallel()
	const export = "<member><OutputKey>Id</OutputKey><OutputValue>abc</OutputValue><ExportName>Queue-ApiId</ExportName></member>"
	stack := func(settings, outputs string) string {
		for key, value := range map[string]string{"TableName": "t", "BucketName": "b", deployed.Output: settings} {
			outputs += "<member><OutputKey>" + key + "</OutputKey><OutputValue>" + value + "</OutputValue></member>"
		}
		return "<member><StackId>arn:aws-cn:cloudformation:cn-north-1:111122223333:stack/Queue/1</StackId><Outputs>" + outputs + "</Outputs></member>"
	}
	for want, stacks := range map[string]string{
		"{aws-cn cn-north-1 111122223333 abc}": stack("{}", export),
		"does not export Queue-ApiId":          stack("{}", ""),
		"does not exist":                       "",
		"auth=jwt":                             stack(`{"auth":"jwt"}`, export),
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch action := r.FormValue("Action"); {
			case action == "DescribeStacks":
				respond(w, r, action, "<Stacks>"+stacks+"</Stacks>", nil)
			case strings.Contains(stacks, export): // the export suffices
				respond(w, r, action, "", &apiError{"AccessDenied", "not allowed"})
			default:
				respond(w, r, action, " ", nil)
			}
		}))
		t.Cleanup(server.Close)
		d := deploy.New(aws.Config{
			Region: "cn-north-1", BaseEndpoint: &server.URL, Credentials: credentials.NewStaticCredentialsProvider("A", "s", ""),
		}, true, func(string) {}, 0)
		if got := fmt.Sprint(d.API(t.Context(), "Queue")); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
