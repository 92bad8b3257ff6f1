package rest

import (
	"bytes"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// ServedAWSServices explains the rejection of a request for another AWS service. Such requests arrive when a client
// has one endpoint for all services, as it would for LocalStack.
const ServedAWSServices = "Spillway serves only SQS, SNS and STS, so give other AWS services an endpoint of their own"

// rejectS3 responds in XML, because clients of S3 would not show the message of a JSON error.
func rejectS3(w http.ResponseWriter) {
	body := bytes.NewBufferString("<Error><Code>" + string(queue.CodeRouteNotFound) + "</Code><Message>" + ServedAWSServices + ".</Message></Error>")
	_ = writeBody(w, http.StatusNotFound, "application/xml", body) // fails only if the client has disconnected
}
