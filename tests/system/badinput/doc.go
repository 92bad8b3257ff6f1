// Package badinput sends malformed, abandoned and racing requests over HTTP to a server that the test starts. Whatever
// a test sends, it checks three things: the response is never a server error, every rejection has the API's error
// format, and the server keeps working. Input that concerns only one package is tested in that package.
package badinput
