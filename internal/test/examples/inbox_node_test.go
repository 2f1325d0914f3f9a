package examples

// This file tests what only the npm package has to cope with.

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/test/testenv"
)

func TestInboxInTypeScriptDecodesAndRefusesLateQueries(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	l := newInboxLab(setupWithoutOutbox(t), buildInboxInTypeScript(t), 1)
	// No header may be in the text of a statement.
	l.exec(`alter table inbox add check (current_query() not like '%secret%' and current_query() not like '%' || encode('secret', 'hex') || '%')`)
	l.send(nats.Header{"ce-id": {"1"}, "ce-subject": {"secret"}, "ce-type": {"late query"}}, "no JSON")
	l.startRecorder("DECODE_TEXT=1").WaitLog("after it had returned")
	l.require(1, `select count(*) from effects`)
	l.require(1, `select count(*) from effects where payload = '{"text": "no JSON"}'`)
}

func TestInboxInACommonJSProject(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := setupWithoutOutbox(t)
	project := t.TempDir()
	library, err := filepath.Abs(inboxFolder)
	s.must(err)
	for name, text := range map[string]string{
		"package.json":    `{}`,
		"handler.ts":      `import { Malformed } from 'outbox-relay-inbox'; export const refuse = () => new Malformed('no')`,
		"handler.test.js": `test('loads', () => expect(require('./handler.js').refuse().message).toBe('no'))`,
		"install.js": `const db = new (require('pg').Pool)({ connectionString: process.env.DATABASE_URL })
			require('outbox-relay-inbox').install(db).then(() => db.end())`,
		"old.js": `require('nats').connect({ servers: process.env.NATS_URL })
			.then((nc) => require('outbox-relay-inbox').consume(nc, { name: 'a', stream: 'B', db: {}, handle() {} }, AbortSignal.timeout(9000)))
			.catch((err) => { require('node:fs').writeFileSync('error.txt', err.message); process.exit() })`,
	} {
		s.writeFile(filepath.Join(project, name), text)
	}
	s.runShell(project, `npm install --no-audit --no-fund "./$(npm pack --silent "$LIBRARY")" pg nats@2 typescript@5 @types/node@20 jest@30 esbuild
		npx tsc --module commonjs --target es2021 --skipLibCheck --types node handler.ts
		npx jest handler.test.js
		node old.js
		npx esbuild install.js --bundle --platform=node --outfile="$IMAGE/main.js"
		node "$IMAGE/main.js"`, "LIBRARY="+library, "IMAGE="+t.TempDir(), "DATABASE_URL="+s.url, "NATS_URL="+s.nats.URL())
	s.require(0, `select count(*) from inbox`)
	if refusal, err := os.ReadFile(filepath.Join(project, "error.txt")); err != nil || !strings.Contains(string(refusal), "nats 2") {
		t.Errorf("a connection from nats 2 gets %q: %v", refusal, err)
	}
}
