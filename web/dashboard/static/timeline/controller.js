// The state of a timeline, and its response to the mouse, touch and the keyboard.
import { navigate } from "../lib/router.js";
import { redraw } from "../lib/view.js";
import { itemUrl } from "./details.js";
import { getRange, goLive, moveTo, pan, zoom } from "./range.js";

export const PAN_STEP = 0.25;
export const ZOOM_STEP = 2;
const DRAG_THRESHOLD_PX = 4;
const WHEEL_PX_PER_DOUBLING = 200;

export class TimelineController {
  /** The lanes and the server's time, as of the last redraw. */
  lanes = [];
  now = 0;
  /** Items are tracked by key rather than by DOM focus, so an update that removes one cannot take the focus away. */
  selectedKey = null;
  hoveredKey = null;
  #drag = null;

  /** The item whose details are shown, if any. */
  get activeItem() {
    return this.#find(this.hoveredKey)?.item ?? this.#find(this.selectedKey)?.item;
  }

  hover(key) {
    this.hoveredKey = this.#drag?.isMoving ? null : key;
    redraw();
  }

  select(key) {
    this.selectedKey = key;
    this.hover(null);
  }

  onPointerDown = (event) => {
    const track = event.target.closest(".track");
    if (!track || event.button !== 0 || event.target.closest(".tooltip")) return;
    const itemKey = event.target.closest("[data-key]")?.dataset.key ?? null;
    this.#drag = { x: event.clientX, width: track.clientWidth, range: getRange(this.now), itemKey, isMoving: false };
  };

  onPointerMove = (event) => {
    if (!event.buttons) this.#drag = null; // the button was released outside the timeline
    const drag = this.#drag;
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
