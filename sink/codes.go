package sink

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go/jetstream"
)

// Error codes of the server that nats.go does not name.
//
// Source: https://github.com/nats-io/nats-server, server/errors.json
const (
	codeAccountFull           = 10002
	codeNoPeers               = 10005
	codeServerFull            = 10023
	codeMaxStreams            = 10027
	codeStorageExceeded       = 10047
	codeInvalidConfig         = 10052
	codeLimits                = 10053
	codeSubjectOverlap        = 10065
	codeReplicasNotSupported  = 10074
	codeStoreFailed           = 10077
	codeSealed                = 10109
	codeMaxBytesRequired      = 10113
	codeNoTier                = 10120
	codeMaxStreamBytes        = 10122
	codeIDInProcess           = 10158
	codeCounterLacksIncrement = 10169
	codeCounterHasPayload     = 10170
)

// passing lists the error codes of JetStream after which waiting may help. Any other error, also one that
// only a newer server has, needs a change of the configuration. The HTTP-like code that comes with them
// doesn't tell: a reserved storage has 500, and a message that another one overtook 400.
//
// Source: https://github.com/nats-io/nats-server, server/errors.json; TestCodes has the others.
var passing = []jetstream.ErrorCode{
	// The cluster elects a leader, is starting or changes.
	10004, 10006, 10007, 10008, 10009, 10035, 10041, 10048, 10075, 10202, 10226,
	// The stream has no leader, restarts, or is being created by somebody else at the same time.
	10051, 10058, 10096, 10118, 10194,
	// The server or the account has no room, or too much to do, which others can end.
	10002, 10023, 10049, 10077, 10167,
	// A publish that doesn't follow the one before, or comes again too soon: see package window.
	10063, 10071, 10158, 10163, 10164,
}

// judged marks an error of JetStream's API that waiting can't fix as an ErrStream. It returns any other error
// as it is.
func judged(err error) error {
	var api *jetstream.APIError
	if errors.As(err, &api) && !slices.Contains(passing, api.ErrorCode) {
		return fmt.Errorf("%w: %w", ErrStream, err)
	}
	return err
}

// classifyReadError classifies the error of a request that reads, like the function judged. After an unknown error code,
// another server gets the next request.
func (c *Client) classifyReadError(ctx context.Context, answer error) error {
	err := judged(answer)
	if errors.Is(err, ErrStream) {
		c.switchServerToRecheck(ctx, answer)
	}
	return err
}
