// The overview: nodes, what is held and waited for, and what was lost.
import { ask, breaker, element, fill, follow, link, span, tell, when } from "./common.js";

const REMEMBERED = 2000; // events before now in which losses are looked for
const LOSSES = 20;

const losses = [];
const search = document.querySelector("#search input");
let refresh = () => {};

const HELD = [
  ["name", link],
  ["holder", (lease) => lease.holder],
  ["held for", (lease) => span(lease.held_for), "number"],
  ["ends in", (lease) => span(lease.expires_in), "number wide"],
  ["", (lease) => breaker(lease, () => refresh()), "number"],
];

function showNodes({ nodes, leader, healthy }) {
  const state = (node) => {
    if (node.error) return element("span", { className: "bad" }, node.error);
    return element("span", { className: node.leads ? "good" : "" }, node.leads ? "leads" : "follows");
  };
  const columns = [
    ["node", (node) => String(node.node ?? "")],
    ["state", state, "words"],
    ["endpoint", (node) => node.endpoint, "wide"],
    ["release", (node) => node.version ?? "", "wide"],
    ["clients", (node) => String(node.sessions ?? ""), "number"],
    ["revision", (node) => String(node.revision ?? ""), "number"],
  ];
  fill("nodes", columns, nodes, "No nodes.");
  return healthy ? `node ${leader} leads` : leader ? "a majority of the nodes does not answer" : "no leader is known";
}

function showConditions({ conditions }) {
  const level = (condition) => element("span", { className: condition.level === "fault" ? "bad" : "" }, condition.level);
  const columns = [
    ["level", level],
    ["cause", (condition) => condition.cause, "words"],
    ["remedy", (condition) => condition.remedy, "words"],
  ];
  fill("conditions", columns, conditions, "None.");
  document.getElementById("conditions").hidden = !conditions.length;
}

function showLosses() {
  const columns = [
    ["time", when],
    ["name", link],
    ["holder", (event) => event.holder],
    ["why", (event) => `${event.kind}${event.why ? `: ${event.why}` : ""}`, "words"],
  ];
  fill("losses", columns, losses, "None of late.");
}

async function showFound() {
  const text = search.value.trim();
  const section = document.getElementById("found");
  section.hidden = !text;
  if (!text) return;
  const { leases, total } = await ask(`leases?${new URLSearchParams({ search: text, limit: 50 })}`);
  const columns = [
    ["name", link],
    ["holder", (lease) => lease.holder],
    ["", (lease) => `${lease.waiting ? "waits" : "holds"} for ${span(lease.held_for)}`, "number"],
  ];
  fill("found", columns, leases, "Nothing that is held or waited for has this in its name or holder.");
  section.querySelector("h2").textContent = total > leases.length ? `Found ${total}, the first ${leases.length}` : "Found";
}

async function look() {
  const nodes = await ask("nodes");
  const state = showNodes(nodes);
  showConditions(nodes);
  if (!nodes.healthy) {
    tell(state, "bad");
    return;
  }
  const { held, waiting, oldest, queues } = await ask("overview");
  fill("oldest", HELD, oldest, "Nothing is held.");
  const columns = [
    ["name", link],
    ["waiting", (queue) => String(queue.waiting), "number"],
    ["longest wait", (queue) => span(queue.longest), "number"],
  ];
  fill("queues", columns, queues, "Nobody waits.");
  await showFound();
  const faulty = nodes.conditions.some((condition) => condition.level === "fault");
  tell(`${state} · ${held} held · ${waiting} waiting`, faulty ? "bad" : "good");
}

function take(event) {
  if (event.kind !== "expired" && event.kind !== "broken") return;
  losses.unshift(event);
  losses.splice(LOSSES);
  showLosses();
}

search.addEventListener("input", () => refresh());
document.getElementById("search").addEventListener("submit", (submitted) => {
  submitted.preventDefault();
  refresh();
});
showLosses();
const { nodes } = await ask("nodes").catch(() => ({ nodes: [] }));
const newest = Math.max(0, ...nodes.map((node) => node.revision ?? 0));
refresh = follow(new URLSearchParams({ since: Math.max(0, newest - REMEMBERED) }), look, take);
