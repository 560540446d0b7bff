// What people do with @kubernetes/client-node. Run it in a folder where that package is installed.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import fs from "node:fs";
import { createRequire } from "node:module";
import net from "node:net";
import { PassThrough, Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const k8s = await import(createRequire(`${process.cwd()}/`).resolve("@kubernetes/client-node"));
const config = new k8s.KubeConfig();
config.loadFromFile(process.env.KUBECONFIG);
const core = config.makeApiClient(k8s.CoreV1Api);
const objects = k8s.KubernetesObjectApi.makeApiClient(config);
const namespace = `clients-${process.pid}`;
const pod = { namespace, name: "web" };

async function until(condition) {
  for (let tries = 0; !(await condition()); tries++) {
    assert(tries < 240, `never: ${condition}`);
    await sleep(500);
  }
}

async function exec(script, input = null) {
  const out = new PassThrough();
  const status = await new Promise((resolve, reject) =>
    new k8s.Exec(config).exec(namespace, "web", "web", ["sh", "-c", script], out, null, input, false, resolve).catch(reject));
  return { status, out: String(out.read() ?? "") };
}

const steps = {
  async informer() {
    const informer = k8s.makeInformer(config, `/api/v1/namespaces/${namespace}/pods`, () => core.listNamespacedPod({ namespace }));
    await informer.start();
    const spec = { containers: [{ name: "web", image: "kybern/hello:1", readinessProbe: { httpGet: { port: 8080 } } }] };
    await core.createNamespacedPod({ namespace, body: { metadata: { name: "web" }, spec } });
    await until(() => informer.get("web", namespace)?.status.containerStatuses?.[0].ready);
    await informer.stop();
  },
  async "watch below /watch/"() {
    let seen;
    const watch = await new k8s.Watch(config).watch(`/api/v1/watch/namespaces/${namespace}/pods/web`, {}, (_, it) => (seen = it), () => {});
    await until(() => seen?.metadata.name === "web");
    watch.abort();
  },
  async "patch, apply and conflict"() {
    const old = await core.readNamespacedPod(pod);
    await core.patchNamespacedPod({ ...pod, body: [{ op: "add", path: "/metadata/labels", value: { a: "b" } }] });
    await assert.rejects(core.replaceNamespacedPod({ ...pod, body: old }), { code: 409 });
    await core.replaceNamespacedPod({ ...pod, body: await core.readNamespacedPod(pod) });
    const map = { apiVersion: "v1", kind: "ConfigMap", metadata: pod, data: { a: "é" } };
    await objects.patch(map, undefined, undefined, "node", true, k8s.PatchStrategy.ServerSideApply);
    assert.deepEqual((await objects.read(map)).data, map.data);
    await objects.delete(map);
  },
  async exec() {
    assert.equal((await exec("wc -c", Readable.from([randomBytes(200000)]))).out.trim(), "200000");
    assert.equal((await exec("exit 3")).status.details.causes[0].message, "3");
  },
  async copy() {
    const folder = fs.mkdtempSync("copy-");
    fs.writeFileSync(`${folder}/file`, randomBytes(300000));
    await new k8s.Cp(config).cpToPod(namespace, "web", "web", folder, "/tmp");
    await until(async () => (await exec("wc -c </tmp/file")).out.trim() === "300000");
    fs.rmSync(folder, { recursive: true });
  },
  async "port-forward and proxy"() {
    const server = net.createServer((it) => new k8s.PortForward(config).portForward(namespace, "web", [8080], it, null, it));
    await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
    assert.match(await (await fetch(`http://127.0.0.1:${server.address().port}`)).text(), /hello 1/);
    assert.match(await core.connectGetNamespacedPodProxyWithPath({ namespace, name: "web:8080", path: "index.html" }), /hello 1/);
  },
  async log() {
    const out = new PassThrough();
    await new k8s.Log(config).log(namespace, "web", "web", out, { tailLines: 5, timestamps: true });
    assert.match(await text(out), /response:200/);
  },
  async "top and health"() {
    await until(async () => (await new k8s.Metrics(config).getPodMetrics(namespace)).items.length);
    assert((await k8s.topNodes(core))[0].CPU.Capacity > 0);
    assert(await new k8s.Health(config).readyz({}));
  },
  async evict() {
    await core.createNamespacedPodEviction({ ...pod, body: { metadata: pod } });
    await until(async () => !(await core.listNamespacedPod({ namespace })).items.length);
  },
};

await core.createNamespace({ body: { metadata: { name: namespace } } });
for (const [name, step] of Object.entries(steps)) {
  await step().then(() => console.log("ok", name), (error) => (console.log("FAILED", name, error), (process.exitCode = 1)));
}
await core.deleteNamespace({ name: namespace });
process.exit();
