//go:build !nocredentialchain

package cloud

import (
	"context"
	"errors"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/middleware"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// compatibleRequests makes a client with a custom endpoint avoid the SDK's defaults that other stores reject. It does not look at
// the host name, because those stores are also reached through proxies and private endpoints.
func compatibleRequests(backup bool) func(*s3.Options) {
	// Google Cloud Storage rewrites Accept-Encoding before it verifies the signature, and is reported to reject the SDK's tracing
	// headers and its x-id parameter.
	beforeSigning := editRequest("RemoveIncompatibleFields", func(r *smithyhttp.Request) {
		for _, name := range []string{"Accept-Encoding", "Amz-Sdk-Invocation-Id", "Amz-Sdk-Request"} {
			r.Header.Del(name)
		}
		if backup { // its files have their checksum in the metadata
			r.Header.Del("X-Amz-Checksum-Mode")
		}
		query := r.URL.Query()
		query.Del("x-id")
		r.URL.RawQuery = query.Encode() // the signer makes the encoding canonical
	})
	// Without the header, net/http would ask for gzip, and hide the length of the response.
	afterSigning := editRequest("RestoreAcceptEncoding", func(r *smithyhttp.Request) { r.Header.Set("Accept-Encoding", "identity") })
	return func(o *s3.Options) {
		if o.BaseEndpoint == nil {
			return
		}
		o.APIOptions = append(o.APIOptions, useMD5ForBulkDelete, func(stack *middleware.Stack) error {
			return errors.Join(
				stack.Finalize.Insert(beforeSigning, "Signing", middleware.Before),
				stack.Finalize.Insert(afterSigning, "Signing", middleware.After),
			)
		})
	}
}

// useMD5ForBulkDelete replaces the SDK's CRC32, which Oracle's store does not accept, with the checksum that all stores do.
func useMD5ForBulkDelete(stack *middleware.Stack) error {
	if stack.ID() != "DeleteObjects" {
		return nil
	}
	if _, err := stack.Initialize.Remove("AWSChecksum:SetupInputContext"); err != nil {
		return err
	}
	return smithyhttp.AddContentChecksumMiddleware(stack)
}

func editRequest(id string, edit func(*smithyhttp.Request)) middleware.FinalizeMiddleware {
	return middleware.FinalizeMiddlewareFunc(id, func(
		ctx context.Context, in middleware.FinalizeInput, next middleware.FinalizeHandler,
	) (middleware.FinalizeOutput, middleware.Metadata, error) {
		if r, ok := in.Request.(*smithyhttp.Request); ok {
			edit(r)
		}
		return next.HandleFinalize(ctx, in)
	})
}
