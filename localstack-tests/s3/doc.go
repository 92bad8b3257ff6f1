// Package s3 sends bodies by reference through `spillway serve --aws` on the S3 of LocalStack itself. The table is a fake in the
// test's process, because LocalStack's DynamoDB downloads a Java program.
//
// The tests need the build tag localstacks3. `make test SUITE=s3` installs LocalStack from PyPI and runs them, without Docker or a token.
package s3
