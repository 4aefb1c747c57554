//! Charts of experiment results, rendered as SVG with `plotters`.
//!
//! The charts have no background, and use colours that are legible on both light and dark pages.

use plotters::prelude::*;

use crate::findings::format_number;

/// A chart with two axes and one or more data series.
#[derive(Debug, Clone, PartialEq)]
pub struct Figure {
    /// The caption above the chart.
    pub title: String,
    /// The horizontal axis.
    pub x: Axis,
    /// The vertical axis.
    pub y: Axis,
    /// The data series to plot. There must be at least one series, and each must have at least one point.
    pub series: Vec<Series>,
}

/// The label and scale of a chart's axis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Axis {
    /// The axis label: the quantity and its unit.
    pub name: String,
    /// Whether the scale is logarithmic (base 10) rather than linear.
    pub is_log: bool,
}

/// A named set of points that a chart draws in one colour and style.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    /// The name shown in the chart's legend.
    pub name: String,
    /// An index into the colour palette. The measured and expected series of one quantity share a colour.
    pub colour: usize,
    /// Whether the series is drawn as a line or as separate dots.
    pub marks: SeriesStyle,
    /// The `(x, y)` data points. Points that are not finite are skipped when drawing.
    pub points: Vec<(f64, f64)>,
}

/// The way a chart draws a [`Series`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeriesStyle {
    /// A line that joins the points.
    Line,
    /// A separate dot for each point.
    Points,
}

/// The width and height of a chart, in pixels.
const IMAGE_SIZE_PX: (u32, u32) = (760, 460);

/// The colour of text and axes: a grey that is legible on both white and black backgrounds.
const FOREGROUND_COLOUR: RGBColor = RGBColor(0x80, 0x80, 0x80);

/// The palette for data series. The colours are distinguishable on white and on black backgrounds (after
/// Okabe and Ito 2008).
const SERIES_COLOURS: [RGBColor; 6] = [
    RGBColor(0x00, 0x8c, 0xd0),
    RGBColor(0xd5, 0x5e, 0x00),
    RGBColor(0x00, 0x9e, 0x73),
    RGBColor(0xcc, 0x79, 0xa7),
    RGBColor(0xc0, 0x90, 0x00),
    RGBColor(0x7a, 0x6f, 0xd0),
];

impl Axis {
    /// Creates an axis with a linear scale.
    #[must_use]
    pub fn linear(name: &str) -> Self {
        Self { name: name.to_owned(), is_log: false }
    }

    /// Creates an axis with a base-10 logarithmic scale.
    #[must_use]
    pub fn log(name: &str) -> Self {
        Self { name: name.to_owned(), is_log: true }
    }

    /// Converts a data value to a plot coordinate, which is the value's logarithm on a logarithmic axis.
    fn to_coordinate(&self, value: f64) -> f64 {
        if self.is_log { value.log10() } else { value }
    }

    /// Returns the label for the tick at the plot coordinate `coordinate`.
    fn tick_label(&self, coordinate: f64) -> String {
        if !self.is_log {
            let text = format_number(coordinate);
            let is_fraction = text.contains('.') && !text.contains('e');
            return if is_fraction {
                text.trim_end_matches('0').trim_end_matches('.').to_owned()
            } else {
                text
            };
        }
        // Only powers of ten have a label.
        if (coordinate - coordinate.round()).abs() > 1e-6 {
            return String::new();
        }
        let exponent = coordinate.round();
        if (0.0..=3.0).contains(&exponent) {
            format!("{}", 10_f64.powf(exponent))
        } else {
            format!("10^{exponent}")
        }
    }

    /// Returns a range that covers all `coordinates` with a small margin. A linear axis always includes zero.
    fn coordinate_range(&self, coordinates: impl Iterator<Item = f64>) -> std::ops::Range<f64> {
        let mut min = f64::MAX;
        let mut max = f64::MIN;
        for coordinate in coordinates {
            min = min.min(coordinate);
            max = max.max(coordinate);
        }
        if !self.is_log {
            min = min.min(0.0);
        }
        if max - min < 1e-9 {
            max = min + 1.0;
        }
        let margin = (max - min) * 0.04;
        let start = if self.is_log { min - margin } else { min };
        start..max + margin
    }
}

impl Series {
    /// Creates a series. `colour` is an index into the colour palette, and wraps around.
    #[must_use]
    pub fn new(name: impl Into<String>, colour: usize, style: SeriesStyle, points: Vec<(f64, f64)>) -> Self {
        Self { name: name.into(), colour, marks: style, points }
    }
}

impl Figure {
    /// Renders the chart as an SVG document with a transparent background.
    ///
    /// # Panics
    /// Panics if there is nothing to draw.
    #[must_use]
    pub fn to_svg(&self) -> String {
        let mut svg = String::new();
        self.draw(&SVGBackend::with_string(&mut svg, IMAGE_SIZE_PX).into_drawing_area())
            .expect("drawing into a string succeeds");
        svg
    }

    fn draw<'a>(
        &self,
        area: &DrawingArea<SVGBackend<'a>, plotters::coord::Shift>,
    ) -> Result<(), DrawingAreaErrorKind<<SVGBackend<'a> as DrawingBackend>::ErrorType>> {
        let to_coordinates = |&(x, y): &(f64, f64)| (self.x.to_coordinate(x), self.y.to_coordinate(y));
        let is_finite = |point: &(f64, f64)| point.0.is_finite() && point.1.is_finite();
        let all_points =
            || self.series.iter().flat_map(|series| &series.points).map(to_coordinates).filter(is_finite);
        let text_style =
            |size: u32| TextStyle::from(("sans-serif", size).into_font()).color(&FOREGROUND_COLOUR);
        let mut chart = ChartBuilder::on(area)
            .caption(&self.title, text_style(17))
            .margin(10)
            .x_label_area_size(42)
            .y_label_area_size(58)
            .build_cartesian_2d(
                self.x.coordinate_range(all_points().map(|point| point.0)),
                self.y.coordinate_range(all_points().map(|point| point.1)),
            )?;
        chart
            .configure_mesh()
            .x_desc(&self.x.name)
            .y_desc(&self.y.name)
            .x_label_formatter(&|&coordinate| self.x.tick_label(coordinate))
            .y_label_formatter(&|&coordinate| self.y.tick_label(coordinate))
            .axis_style(FOREGROUND_COLOUR)
            .bold_line_style(FOREGROUND_COLOUR.mix(0.25))
            .light_line_style(TRANSPARENT)
            .label_style(text_style(13))
            .axis_desc_style(text_style(14))
            .draw()?;
        for series in &self.series {
            let colour = SERIES_COLOURS[series.colour % SERIES_COLOURS.len()];
            let points: Vec<_> = series.points.iter().map(to_coordinates).filter(is_finite).collect();
            let annotation = match series.marks {
                SeriesStyle::Line => chart.draw_series(LineSeries::new(points, colour.stroke_width(2)))?,
                SeriesStyle::Points => chart
                    .draw_series(points.into_iter().map(|point| Circle::new(point, 4, colour.filled())))?,
            };
            let style = series.marks;
            annotation.label(&series.name).legend(move |(x, y)| match style {
                SeriesStyle::Line => {
                    PathElement::new([(x, y), (x + 16, y)], colour.stroke_width(2)).into_dyn()
                }
                SeriesStyle::Points => Circle::new((x + 8, y), 4, colour.filled()).into_dyn(),
            });
        }
        chart
            .configure_series_labels()
            .position(SeriesLabelPosition::LowerRight)
            .label_font(text_style(13))
            .border_style(FOREGROUND_COLOUR.mix(0.25))
            .draw()?;
        area.present()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_a_self_contained_svg_and_skips_nan_points() {
        let figure = Figure {
            title: "Rounds & nodes".to_owned(),
            x: Axis::log("nodes"),
            y: Axis::linear("rounds"),
            series: vec![
                Series::new("expected", 0, SeriesStyle::Line, vec![(100.0, 6.5), (1e6, 16.3)]),
                Series::new(
                    "measured",
                    0,
                    SeriesStyle::Points,
                    vec![(100.0, 6.6), (1e6, 16.4), (1e4, f64::NAN)],
                ),
            ],
        };
        let svg = figure.to_svg();
        assert!(svg.starts_with("<svg") && svg.trim_end().ends_with("</svg>"), "{svg}");
        assert_eq!(svg.matches("<circle").count(), 2 + 1, "two points, one in the legend");
        assert!(svg.contains("Rounds &amp; nodes") && svg.contains("10^6"), "{svg}");
        assert!(!svg.contains("href") && !svg.contains("NaN"), "{svg}");
    }

    #[test]
    fn formats_tick_labels_compactly() {
        let linear = Axis::linear("x");
        let log = Axis::log("x");
        assert_eq!(
            [0.0, 0.5, 10.0, 5_000.0].map(|coordinate| linear.tick_label(coordinate)),
            ["0", "0.5", "10", "5000"]
        );
        assert_eq!(
            [0.0, 2.0, 2.5, 5.0, -4.0].map(|coordinate| log.tick_label(coordinate)),
            ["1", "100", "", "10^5", "10^-4"]
        );
    }
}
