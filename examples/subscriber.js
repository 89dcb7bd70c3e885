// Prints the revision, kind and name of each event in a namespace. See docs/reference/feed.md#subscribing.
//
//     npm install zeromq cbor-x
//     node subscriber.js tcp://127.0.0.1:7415 shop

const { createPrivateKey, createPublicKey } = require("crypto");
const { existsSync, readFileSync } = require("fs");
const { Subscriber } = require("zeromq");
const { decode } = require("cbor-x");

async function main() {
  const feed = new Subscriber();
  const key = process.env.LESSOR_KEY;
  if (key) {
    if (!key.startsWith("lessor-key:") && !existsSync(key)) {
      // Do not print it: it may be a secret.
      console.error("LESSOR_KEY must be a key from `lessor keys issue`, or a key file. The secret does not work here");
      process.exit(1);
    }
    const [secret, service] = (key.startsWith("lessor-key:") ? key : readFileSync(key, "utf8")).match(/[0-9a-f]{64}/g);
    const der = Buffer.from("302e020100300506032b656e04220420" + secret, "hex"); // X25519, in PKCS #8
    const { x } = createPublicKey(createPrivateKey({ key: der, format: "der", type: "pkcs8" })).export({ format: "jwk" });
    feed.curvePublicKey = Buffer.from(x, "base64url");
    feed.curveSecretKey = Buffer.from(secret, "hex");
    feed.curveServerKey = Buffer.from(service, "hex");
  }
  feed.connect(process.argv[2]);
  feed.subscribe(process.argv[3] + "\0");
  for await (const [topic, event] of feed) {
    // The decoder returns a BigInt for over 32 bits, which JSON.stringify refuses. Revisions and tokens are below 2^53.
    const fields = decode(event)[1][0].map((field) => (typeof field === "bigint" ? Number(field) : field));
    const [, revision, slot, clockMs, kind, namespace, path] = fields;
    console.log(revision, kind, path.join("/"));
  }
}
main();
