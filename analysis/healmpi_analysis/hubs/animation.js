// Plays the overlay of a run, cycle by cycle. animation.py makes the data, section.py the elements.
// Texts of the data reach the page only through textContent.
"use strict";
(() => {
  const [ALIVE, HUB, CRASHED, RESTARTED, REPLACED] = [1, 2, 4, 8, 16];
  const [WIDTH, HEIGHT, FRAME_MS, GLIDE_MS] = [440, 270, 700, 350];
  const MOST_LABELS = 32, MOST_HUB_LABELS = 12;
  const calm = matchMedia("(prefers-reduced-motion: reduce)");

  const bytes = text => Uint8Array.from(atob(text), letter => letter.charCodeAt(0));

  // The place of number `index` of `count` on an ellipse around the centre; size 1 is the outer one.
  function around(index, count, size) {
    const angle = 2 * Math.PI * index / count - Math.PI / 2;
    return [size * (WIDTH / 2 - 18) * Math.cos(angle), size * (HEIGHT / 2 - 18) * Math.sin(angle)];
  }

  // Each node has its place on the outer ring, and moves inside while it is a hub.
  function placesOf(states) {
    const hubs = states.filter(state => state & HUB).length;
    const size = hubs === 1 ? 0 : Math.min(0.78, 0.28 + 0.025 * hubs);
    let next = 0;
    return Array.from(states, (state, index) =>
      state & HUB ? around(next++ + 0.35 * (hubs === 2), hubs, size) : around(index, states.length, 1));
  }

  function classesOf(state) {
    const role = state & HUB ? "hub" : state & ALIVE ? "live" : "down";
    const event = state & CRASHED ? "crashed" : state & RESTARTED ? "restarted" : state & REPLACED ? "replaced" : "";
    return `node ${role} ${event}`;
  }

  class Drawing {
    constructor(svg, ids) {
      const add = (parent, name) => parent.appendChild(document.createElementNS(svg.namespaceURI, name));
      svg.setAttribute("viewBox", `${-WIDTH / 2} ${-HEIGHT / 2} ${WIDTH} ${HEIGHT}`);
      this.paths = ["links", "links of-hubs"].map(name => {
        const path = add(svg, "path");
        path.setAttribute("class", name);
        return path;
      });
      this.nodes = ids.map(id => {
        const group = add(svg, "g");
        group.dataset.node = id;
        add(group, "title").textContent = `node ${id}`;
        const [circle, cross, label] = ["circle", "path", "text"].map(name => add(group, name));
        label.textContent = id;
        return { group, circle, cross, label };
      });
    }

    show(frame, glides) {
      const states = bytes(frame.states), ends = bytes(frame.links ?? "");
      const hubs = states.filter(state => state & HUB).length;
      this.links = [[], []];
      for (let at = 0; at < ends.length; at += 2) {
        const pair = [ends[at], ends[at + 1]];
        this.links[pair.some(end => states[end] & HUB) ? 1 : 0].push(pair);
      }
      this.paths.forEach((path, kind) => {
        path.style.opacity = Math.min(0.7, (kind ? 5 : 3.5) / Math.sqrt(this.links[kind].length + 1));
      });
      this.nodes.forEach(({ group, circle, cross, label }, index) => {
        const state = states[index], few = states.length <= MOST_LABELS;
        const large = state & HUB && hubs <= MOST_HUB_LABELS;
        const radius = large ? 15 : few ? 11 : state & (HUB | CRASHED | RESTARTED | REPLACED) ? 6 : 3.5;
        group.setAttribute("class", classesOf(state));
        circle.setAttribute("r", radius);
        // The cross of a node with a label is beside it.
        const [shift, arm] = few ? [9, 4.5] : [0, radius];
        cross.setAttribute("d", `M${shift - arm} ${-shift - arm}l${2 * arm} ${2 * arm}m0 ${-2 * arm}l${-2 * arm} ${2 * arm}`);
        label.style.display = large || few ? "" : "none";
      });
      this.move(placesOf(states), glides && !calm.matches);
    }

    move(goals, glides) {
      cancelAnimationFrame(this.request);
      const from = this.places, began = performance.now();
      const step = () => {
        const done = glides ? Math.min(1, (performance.now() - began) / GLIDE_MS) : 1;
        this.places = done < 1
          ? goals.map((goal, index) => goal.map((end, axis) => end + (1 - done) ** 2 * (from[index][axis] - end)))
          : goals;
        const points = this.places.map(place => place.map(value => value.toFixed(1)).join(" "));
        this.nodes.forEach(({ group }, index) => group.setAttribute("transform", `translate(${points[index]})`));
        this.paths.forEach((path, kind) =>
          path.setAttribute("d", this.links[kind].map(([a, b]) => `M${points[a]}L${points[b]}`).join("")));
        if (done < 1) this.request = requestAnimationFrame(step);
      };
      step();
    }
  }

  // Brings the player of a run to life, and returns a function that stops it.
  function start(run) {
    const player = run.querySelector(".player"), data = JSON.parse(player.dataset.animation);
    const [svg, button, slider, cycle, status] =
      ["svg", "button", "input", ".cycle", ".status"].map(name => player.querySelector(name));
    const drawing = new Drawing(svg, data.nodes), last = data.frames.length - 1;
    const cursor = run.querySelector("figure .scroll").appendChild(document.createElement("div"));
    cursor.className = "cursor";
    Object.assign(cursor.style, { top: `${data.axis.top}%`, bottom: `${data.axis.bottom}%` });
    let timer = null;

    function show(index, glides) {
      const frame = data.frames[index];
      slider.value = index;
      slider.setAttribute("aria-valuetext", `cycle ${frame.cycle}`);
      cycle.textContent = `Cycle ${frame.cycle}`;
      status.textContent = frame.text;
      cursor.style.left = `${data.axis.zero + data.axis.cycle * frame.cycle}%`;
      drawing.show(frame, glides);
    }
    function setTimer(next) {
      clearInterval(timer);
      timer = next;
      button.textContent = timer ? "Pause" : "Play";
      status.setAttribute("aria-live", timer ? "off" : "polite");
    }
    const stop = () => setTimer(null);
    function advance() {
      show(Math.min(last, slider.valueAsNumber + 1), true);
      if (slider.valueAsNumber === last) stop();
    }

    slider.max = last;
    slider.addEventListener("input", () => {
      stop();
      show(slider.valueAsNumber, true);
    });
    button.addEventListener("click", () => {
      if (timer) return stop();
      setTimer(setInterval(advance, FRAME_MS));
      if (slider.valueAsNumber === last) show(0, true);
      else advance();
    });
    show(data.start, false);
    stop();
    player.hidden = false;
    return stop;
  }

  const runs = [...document.querySelectorAll(".run")], stops = runs.map(start);
  const choice = document.querySelector(".choice");
  if (choice) {
    choice.hidden = false;
    choice.addEventListener("change", ({ target }) => {
      stops.forEach(stop => stop());
      runs.forEach((run, index) => { run.hidden = index !== target.selectedIndex; });
    });
  }
})();
