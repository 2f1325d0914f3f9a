package sink

import (
	"errors"
	"fmt"
	"strings"

	"outbox-relay/internal/base/smallfile"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

// Auth says how to authenticate with NATS; at most one way is set, but Creds may come with a token or a user for an auth callout.
// A function returns a secret as it is
// now. It is called for each connection, so a rotated secret needs no restart.
type Auth struct {
	Creds    string                 // path of a credentials file, with a JWT and a seed
	NKey     func() (string, error) // returns the seed of an nkey
	User     string                 // with Password
	Password func() (string, error) // nil: the user has none
	Token    func() (string, error)
}

// options returns the client library's options for this way to authenticate. It reads the credentials file
// or the nkey once, so that a broken one is an error at the start.
func (a Auth) options() ([]nats.Option, error) {
	var options []nats.Option
	if a.Creds != "" {
		if _, err := a.jwt(); err != nil {
			return nil, err
		}
		options = append(options, nats.UserJWT(a.jwt, a.sign))
	}
	if a.User != "" {
		options = append(options, nats.UserInfoHandler(func() (string, string) { return a.User, value(a.Password) }))
	}
	if a.Token != nil {
		options = append(options, nats.TokenHandler(func() string { return value(a.Token) }))
	}
	if a.NKey != nil {
		public, err := a.publicKey()
		if err != nil {
			return nil, err
		}
		options = append(options, nats.Nkey(public, a.sign))
	}
	return options, nil
}

// value returns the secret, or an empty string if it can't be read. The library's callbacks can't return an
// error; the server then refuses the connection, and the next attempt reads the secret again.
func value(secret func() (string, error)) string {
	if secret == nil {
		return ""
	}
	text, err := secret()
	if err != nil {
		return ""
	}
	return text
}

// errSecret says that a secret can't be read, or isn't of the expected form.
var errSecret = errors.New("a NATS secret can't be used")

// creds reads the credentials file, which holds a JWT and the user's seed. The JWT is public, the seed is
// not. The check for a JWT matters: the library takes a file without one as a JWT as a whole, and would
// send the seed to the server.
func (a Auth) creds() (jwt string, pair nkeys.KeyPair, err error) {
	text, err := smallfile.Read(a.Creds)
	if err != nil {
		return "", nil, fmt.Errorf("%w: OUTBOX_NATS_CREDS: %w", errSecret, err)
	}
	if pair, err = nkeys.ParseDecoratedUserNKey(text); err != nil {
		return "", nil, fmt.Errorf("%w: OUTBOX_NATS_CREDS: %s holds no user's seed", errSecret, a.Creds)
	}
	if jwt, err = nkeys.ParseDecoratedJWT(text); err != nil || strings.Count(jwt, ".") != 2 {
		return "", nil, fmt.Errorf("%w: OUTBOX_NATS_CREDS: %s holds no JWT", errSecret, a.Creds)
	}
	return jwt, pair, nil
}

// jwt returns the JWT of the credentials file.
func (a Auth) jwt() (string, error) {
	jwt, pair, err := a.creds()
	if err != nil {
		return "", err
	}
	pair.Wipe()
	return jwt, nil
}

// pair returns the key pair that signs. The caller wipes it.
func (a Auth) pair() (nkeys.KeyPair, error) {
	if a.Creds != "" {
		_, pair, err := a.creds()
		return pair, err
	}
	seed, err := a.NKey()
	if err != nil {
		return nil, err
	}
	pair, err := nkeys.FromSeed([]byte(seed))
	if err != nil {
		return nil, fmt.Errorf("%w: OUTBOX_NATS_NKEY is not the seed of an nkey: %w", errSecret, err)
	}
	return pair, nil
}

// publicKey returns the public key of the nkey; empty: none is configured.
func (a Auth) publicKey() (string, error) {
	if a.NKey == nil {
		return "", nil
	}
	pair, err := a.pair()
	if err != nil {
		return "", err
	}
	defer pair.Wipe()
	return pair.PublicKey()
}

// sign signs the server's nonce, and keeps the private key in memory no longer than that takes.
func (a Auth) sign(nonce []byte) ([]byte, error) {
	pair, err := a.pair()
	if err != nil {
		return nil, err
	}
	defer pair.Wipe()
	return pair.Sign(nonce)
}
