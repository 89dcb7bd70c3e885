// The state of a timeline, and its response to the mouse, touch and the keyboard.
import { navigate } from "../lib/router.js";
import { redraw } from "../lib/view.js";
import { itemUrl } from "./details.js";
import { getRange, goLive, moveTo, pan, zoom } from "./range.js";

export const PAN_STEP = 0.25;
export const ZOOM_STEP = 2;
const DRAG_THRESHOLD_PX = 4;
/** How far from an item the pointer may be. A brief hold or wait is only a few pixels wide. */
const HIT_DISTANCE_PX = 12;
const WHEEL_PX_PER_DOUBLING = 200;

export class TimelineController {
  /** The lanes in view, those and the ones that are folded away, and the server's time, as of the last redraw. */
  lanes = [];
  allLanes = [];
  now = 0;
  /** Whether no other view would have more lanes for this range. */
  showsAllNames = false;
  /** Items are tracked by key rather than by DOM focus, so an update that removes one cannot take the focus away. */
  selectedKey = null;
  hoveredKey = null;
  #drag = null;

  /** The item whose details are shown, if any. */
  get activeItem() {
    return this.#find(this.hoveredKey)?.item ?? this.#find(this.selectedKey)?.item;
  }

  hover(key) {
    this.hoveredKey = key;
    redraw();
  }

  select(key) {
    this.selectedKey = key;
    this.hover(null);
  }

  onPointerDown = (event) => {
    const track = event.target.closest(".track");
    if (!track || event.button !== 0 || event.target.closest(".tooltip")) return;
    const itemKey = findItemKey(event);
    this.#drag = { x: event.clientX, width: track.clientWidth, range: getRange(this.now), itemKey, isMoving: false };
  };

  onPointerMove = (event) => {
    if (!event.buttons) this.#drag = null; // the button was released outside the timeline
    const drag = this.#drag;
    const key = drag?.isMoving ? null : findItemKey(event);
    if (key !== this.hoveredKey) this.hover(key);
    if (!drag || (!drag.isMoving && Math.abs(event.clientX - drag.x) < DRAG_THRESHOLD_PX)) return;
    drag.isMoving = true;
    event.currentTarget.setPointerCapture(event.pointerId);
    const { start, span } = drag.range;
    moveTo(start - (span * (event.clientX - drag.x)) / drag.width, span, this.now);
  };

  onPointerUp = () => {
    if (this.#drag && !this.#drag.isMoving) this.select(this.#drag.itemKey);
    this.#drag = null;
  };

  onPointerLeave = () => this.hover(null);

  onFocusOut = (event) => {
    if (!event.currentTarget.contains(event.relatedTarget)) this.select(null);
  };

  /** The plain wheel still scrolls the page. Browsers report a pinch on a touchpad as Ctrl plus the wheel. */
  onWheel = (event) => {
    const box = event.target.closest(".track")?.getBoundingClientRect();
    if (!box) return;
    if (event.ctrlKey || event.metaKey) {
      zoom(2 ** (event.deltaY / WHEEL_PX_PER_DOUBLING), this.now, (event.clientX - box.left) / box.width);
    } else if (Math.abs(event.deltaX) > Math.abs(event.deltaY)) {
      pan(event.deltaX / box.width, this.now);
    } else {
      return;
    }
    event.preventDefault();
  };

  onKeyDown = (event) => {
    if (event.target !== event.currentTarget || event.ctrlKey || event.metaKey || event.altKey) return;
    const move = (direction) => (event.shiftKey ? pan(direction * PAN_STEP, this.now) : this.#selectInLane(direction));
    const action = {
      ArrowLeft: () => move(-1),
      ArrowRight: () => move(1),
      ArrowUp: () => this.#selectAcrossLanes(-1),
      ArrowDown: () => this.#selectAcrossLanes(1),
      "+": () => this.#zoomAtSelection(1 / ZOOM_STEP),
      "=": () => this.#zoomAtSelection(1 / ZOOM_STEP),
      "-": () => this.#zoomAtSelection(ZOOM_STEP),
      End: goLive,
      Enter: () => this.activeItem && navigate(itemUrl(this.activeItem)),
      Escape: () => this.select(null),
    }[event.key];
    if (!action) return;
    event.preventDefault();
    action();
    const timeline = event.currentTarget;
    requestAnimationFrame(() => timeline.querySelector(".tooltip")?.scrollIntoView({ block: "nearest" }));
  };

  #find(key) {
    const lane = this.lanes.find(({ items }) => items.some((item) => item.key === key));
    return lane && { lane, item: lane.items.find((item) => item.key === key) };
  }

  #selectInLane(direction) {
    const { lane, item } = this.#find(this.selectedKey) ?? {};
    if (lane) this.select((lane.items[lane.items.indexOf(item) + direction] ?? item).key);
    else this.#selectAcrossLanes(1);
  }

  /** Select the item of an adjacent lane that is closest in time, or the latest item of the first lane. */
  #selectAcrossLanes(direction) {
    const lanes = this.lanes.filter(({ items }) => items.length);
    const { lane, item } = this.#find(this.selectedKey) ?? {};
    const target = lanes[lane ? lanes.indexOf(lane) + direction : 0];
    const distance = ({ start }) => Math.abs(start - (item?.start ?? this.now));
    if (target)
      this.select(target.items.reduce((best, other) => (distance(other) < distance(best) ? other : best)).key);
  }

  #zoomAtSelection(factor) {
    const { start, span } = getRange(this.now);
    const item = this.#find(this.selectedKey)?.item;
    zoom(factor, this.now, item && Math.max(0, (item.start - start) / span));
  }
}

/** Return the key of the item under the pointer, or else of the nearest one within reach, or null. */
function findItemKey({ target, clientX: x, clientY: y }) {
  if (target.closest(".tooltip")) return null;
  let nearest = target.closest("[data-key]");
  if (nearest) return nearest.dataset.key;
  let reach = HIT_DISTANCE_PX;
  for (const element of target.closest(".track")?.querySelectorAll("[data-key]") ?? []) {
    const { left, right, top, bottom } = element.getBoundingClientRect();
    const distance = Math.hypot(Math.max(left - x, 0, x - right), Math.max(top - y, 0, y - bottom));
    if (distance <= reach) [nearest, reach] = [element, distance];
  }
  return nearest?.dataset.key ?? null;
}
