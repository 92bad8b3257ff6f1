package servers

import "testing"

// launchLocalStack is the Python program that starts LocalStack.
const launchLocalStack = `
import asyncio

from localstack.runtime.main import main
from localstack.services.s3.storage.ephemeral import EphemeralS3ObjectStore
from localstack.utils.aws import aws_stack

# No setting turns off its lookup of s3.localhost.localstack.cloud, so say that the lookup has failed.
assert aws_stack.CACHE_S3_HOSTNAME_DNS_STATUS is None
aws_stack.CACHE_S3_HOSTNAME_DNS_STATUS = False

# A delete closes the object's file under its readers, whose responses then never end. S3 completes them. The object is gone all the same.
EphemeralS3ObjectStore.remove = lambda *_args, **_kwargs: None

asyncio.set_event_loop(asyncio.new_event_loop())  # it expects one, which Python no longer creates on demand
main()
`

// LocalStack starts the S3 of LocalStack's community edition, which needs neither Docker nor a token. It verifies the signatures
// of presigned URLs, and of no other request.
//
// Its defaults would reach the network. When you upgrade it, read them again, and trace its bind and connect calls.
func LocalStack(t testing.TB) Bucket {
	t.Helper()
	s := newBucketServer(t, "localstack", "python")
	s.AccessKey, s.SecretKey = "test", "test" // the secret with which it verifies URLs
	s.env = append(s.env, "SERVICES=s3", "S3_SKIP_SIGNATURE_VALIDATION=0",
		// The default web server listens on all interfaces, whatever the address.
		"GATEWAY_SERVER=hypercorn", "GATEWAY_LISTEN="+s.addr,
		// No DNS server, usage events or download of a certificate.
		"DNS_ADDRESS=0", "DISABLE_EVENTS=1", "SKIP_SSL_CERT_DOWNLOAD=1",
		// No use of Docker's socket, and no ping to its bridge.
		"LEGACY_DOCKER_CLIENT=1", "DOCKER_CMD=false", "DOCKER_BRIDGE_IP=127.0.0.1",
		// In a container, it would ignore FILESYSTEM_ROOT and write to /var/lib.
		"FILESYSTEM_ROOT="+s.dir, "OVERRIDE_IN_DOCKER=0")
	s.start("-c", launchLocalStack)
	return s.createBucket()
}
